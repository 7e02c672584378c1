// The connection of a round, and the steps that its loads share.

package main

import (
	"bufio"
	"context"
	"fmt"
	"math/rand"
	"os"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	messagesInFlightMax = 1000
	bytesInFlightMax    = 4 << 20
	textBytes           = 4 << 20
	pollInterval        = 10 * time.Millisecond
)

type round struct {
	options
	ctx context.Context
	// fail ends the round from a callback.
	fail       context.CancelCauseFunc
	connection *nats.Conn
	js         jetstream.JetStream
	text       []byte
	streams    []string
	input      *bufio.Reader
}

func connect(ctx context.Context, chosen options) (*round, error) {
	r := &round{options: chosen, text: generateText(textBytes + chosen.size), input: bufio.NewReader(os.Stdin)}
	r.ctx, r.fail = context.WithCancelCause(ctx)
	settings := []nats.Option{
		nats.NoReconnect(),
		nats.ClosedHandler(func(closed *nats.Conn) {
			r.fail(fmt.Errorf("the connection has closed: %v", closed.LastError()))
		}),
	}
	if chosen.certificate != "" {
		settings = append(settings, nats.RootCAs(chosen.certificate))
	}
	var err error
	r.connection, err = nats.Connect(chosen.url, settings...)
	if err != nil {
		return nil, err
	}
	r.js, err = jetstream.New(
		r.connection,
		jetstream.WithPublishAsyncMaxPending(r.inFlight()),
		jetstream.WithPublishAsyncErrHandler(func(_ jetstream.JetStream, _ *nats.Msg, err error) { r.fail(err) }),
	)
	return r, err
}

// generateText returns JSON records with random values, which compress about as well as an application's events.
func generateText(size int) []byte {
	random := rand.New(rand.NewSource(1))
	var text []byte
	for len(text) < size {
		text = fmt.Appendf(text, `{"order":"%016x","status":"paid","cents":%d}`, random.Uint64(), random.Intn(100000))
	}
	return text
}

// report tells the caller how far the round is, and waits for its answer.
func (r *round) report(state string) error {
	fmt.Println(state)
	_, err := r.input.ReadString('\n')
	return err
}

func (r *round) inFlight() int {
	return min(messagesInFlightMax, bytesInFlightMax/max(r.size, 1))
}

func (r *round) payload(number int) []byte {
	start := number * r.size % textBytes
	return r.text[start : start+r.size]
}

// spreadOver returns a function that builds messages for `subjects` subjects of a stream in turn.
func (r *round) spreadOver(stream string, subjects int) func(int) *nats.Msg {
	return func(number int) *nats.Msg {
		return &nats.Msg{Subject: subjectOf(stream, number%subjects), Data: r.payload(number)}
	}
}

func subjectOf(stream string, number int) string {
	return stream + "." + strconv.Itoa(number)
}

// createStream creates a file stream. Unless it copies others, it gets the subjects below its name.
func (r *round) createStream(config jetstream.StreamConfig) (jetstream.Stream, error) {
	config.Replicas = r.replicas
	if config.Mirror == nil && config.Sources == nil {
		config.Subjects = []string{config.Name + ".>"}
	}
	r.streams = append(r.streams, config.Name)
	return r.js.CreateStream(r.ctx, config)
}

// fillStream creates a stream and stores `count` messages on `subjects` subjects.
func (r *round) fillStream(config jetstream.StreamConfig, count int, subjects int) (jetstream.Stream, error) {
	stream, err := r.createStream(config)
	if err != nil {
		return nil, err
	}
	return stream, r.publish(count, r.spreadOver(config.Name, subjects))
}

func (r *round) deleteStreams() error {
	for _, name := range r.streams {
		if err := r.js.DeleteStream(r.ctx, name); err != nil {
			return err
		}
	}
	return nil
}

// publish sends `count` messages without waiting for each ack, and returns once all are acknowledged.
func (r *round) publish(count int, build func(int) *nats.Msg) error {
	for number := range count {
		if err := r.publishAsync(build(number)); err != nil {
			return err
		}
	}
	return r.wait(r.js.PublishAsyncComplete())
}

func (r *round) publishAsync(message *nats.Msg) error {
	_, err := r.js.PublishMsgAsync(message, jetstream.WithStallWait(roundTimeout))
	return err
}

// wait returns once `done` is closed, or the round has failed.
func (r *round) wait(done <-chan struct{}) error {
	select {
	case <-done:
	case <-r.ctx.Done():
	}
	return context.Cause(r.ctx)
}

// waitForCount asks for a count until it is `expected`.
func (r *round) waitForCount(what string, expected int, read func() (int, error)) error {
	for {
		count, err := read()
		if err != nil {
			return err
		}
		if count == expected {
			return nil
		}
		time.Sleep(pollInterval)
		if err := context.Cause(r.ctx); err != nil {
			return fmt.Errorf("%d %s instead of %d: %w", count, what, expected, err)
		}
	}
}

func (r *round) waitForMessages(stream jetstream.Stream, expected int) error {
	return r.waitForCount("stored messages", expected, func() (int, error) {
		info, err := stream.Info(r.ctx)
		if err != nil {
			return 0, err
		}
		return int(info.State.Msgs), nil
	})
}

// share returns how many of the round's messages fall to one of `parts` parts that get them in turn.
func (r *round) share(part int, parts int) int {
	return (r.messages + parts - 1 - part) / parts
}
