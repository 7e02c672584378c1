// This program runs one round of a JetStream load through nats.go, for bench/compare.
//
// It prints "ready" once the load is prepared, and "done" once the measured part has had its effect. After each of
// these it waits for a line on its standard input, so that the caller can read the servers' CPU time.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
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
	flag.Parse()
	if err := run(chosen); err != nil {
		log.Fatalf("%s: %v", chosen.load, err)
	}
}

func run(chosen options) error {
	prepare, isKnown := loads[chosen.load]
	if !isKnown {
		return fmt.Errorf("there is no such load")
	}
	ctx, cancel := context.WithTimeout(context.Background(), roundTimeout)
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
	input := bufio.NewReader(os.Stdin)
	if err := report(input, "ready"); err != nil {
		return err
	}
	if err := measure(); err != nil {
		return err
	}
	if err := report(input, "done"); err != nil {
		return err
	}
	return current.deleteStreams()
}

func report(input *bufio.Reader, state string) error {
	fmt.Println(state)
	_, err := input.ReadString('\n')
	return err
}
