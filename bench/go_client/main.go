// This program runs one round of a JetStream load through nats.go, for bench/compare and bench.tiers.
//
// It prints "ready" once the load is prepared, and "done" once the measured part has had its effect. After each of
// these it waits for a line on its standard input, so that the caller can read the servers' CPU time.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"time"
)

const roundTimeout = 120 * time.Second

// A load prepares its streams and returns the part to measure, which fails unless every message has had its effect.
type load func(*round) (measured, error)

type measured func() error

var loads = map[string]load{
	"publish":      publishPlain,
	"headers":      publishHeaders,
	"message-ids":  publishMessageIDs,
	"ttl":          publishWithTTL,
	"counters":     publishIncrements,
	"compression":  publishCompressed,
	"consume":      consumeAll,
	"filters":      consumeFiltered,
	"consumers":    consumeWithMany,
	"work-queue":   consumeWorkQueue,
	"dead-letters": moveDeadLetters,
	"mirror":       copyToMirror,
	"sources":      copyFromSources,
	"objects":      putAndGetObjects,
	"watches":      updateWatchedKeys,
}

type options struct {
	url            string
	certificate    string
	load           string
	messages       int
	size           int
	replicas       int
	hasDeadLetters bool
	timeout        time.Duration
	stream         string
	first          int
	rate           int
	pauses         int
}

func main() {
	log.SetFlags(0)
	var chosen options
	flag.StringVar(&chosen.url, "url", "", "the server")
	flag.StringVar(&chosen.certificate, "ca", "", "the certificate to trust")
	flag.StringVar(&chosen.load, "load", "", "the name of the load")
	flag.IntVar(&chosen.messages, "messages", 1000, "the number of operations")
	flag.IntVar(&chosen.size, "size", 128, "the payload size in bytes")
	flag.IntVar(&chosen.replicas, "replicas", 1, "the replicas of each stream")
	flag.BoolVar(&chosen.hasDeadLetters, "has-dead-letters", false, "the server moves dead letters itself")
	flag.DurationVar(&chosen.timeout, "timeout", roundTimeout, "the time limit of the round")
	flag.StringVar(&chosen.stream, "stream", "", "the stream of append and replay")
	flag.IntVar(&chosen.first, "first", 1, "their first sequence")
	flag.IntVar(&chosen.rate, "rate", 0, "the messages a second of append, or 0 for no limit")
	flag.IntVar(&chosen.pauses, "pauses", 0, "how often replay waits for the caller")
	flag.Parse()
	if err := run(chosen); err != nil {
		log.Fatalf("%s: %v", chosen.load, err)
	}
}

func run(chosen options) error {
	prepare, isKnown := loads[chosen.load]
	if !isKnown {
		prepare, isKnown = numberedLoads[chosen.load]
	}
	if !isKnown {
		return fmt.Errorf("there is no such load")
	}
	ctx, cancel := context.WithTimeout(context.Background(), chosen.timeout)
	defer cancel()
	current, err := connect(ctx, chosen)
	if err != nil {
		return err
	}
	defer current.connection.Close()
	measure, err := prepare(current)
	if err != nil {
		return err
	}
	if err := current.report("ready"); err != nil {
		return err
	}
	if err := measure(); err != nil {
		return err
	}
	if err := current.report("done"); err != nil {
		return err
	}
	return current.deleteStreams()
}
