// Loads for a stream that the caller has created and that outlasts the round, for bench.tiers.
// Each payload follows from its sequence, so a reader in another process can check every byte.

package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	numberedSubjects = 100
	// A reader notices within two of these that its consumer is gone.
	replayHeartbeat = time.Second
)

var numberedLoads = map[string]load{
	"append": appendNumbered,
	"replay": replayNumbered,
}

// writeNumbered fills `payload` with that of a sequence. The text repeats, so the payload begins with the number.
func (r *round) writeNumbered(payload []byte, sequence int) {
	copy(payload, r.payload(sequence))
	binary.BigEndian.PutUint64(payload, uint64(sequence))
}

// appendNumbered publishes the sequences from `first` on, at `rate` or else as fast as the server takes them.
func appendNumbered(r *round) (measured, error) {
	return func() error {
		begin := time.Now()
		return r.publish(r.messages, func(number int) *nats.Msg {
			if r.rate > 0 {
				due := begin.Add(time.Duration(number) * time.Second / time.Duration(r.rate))
				time.Sleep(time.Until(due))
			}
			sequence := r.first + number
			payload := make([]byte, r.size)
			r.writeNumbered(payload, sequence)
			return &nats.Msg{Subject: subjectOf(r.stream, sequence%numberedSubjects), Data: payload}
		})
	}, nil
}

// replayNumbered reads the sequences from `first` on with an ordered consumer, and fails at the first wrong message.
// It reports "pause" at equal distances, so that the caller can cause a fault in the middle of the replay.
func replayNumbered(r *round) (measured, error) {
	return func() error {
		config := jetstream.OrderedConsumerConfig{
			DeliverPolicy: jetstream.DeliverByStartSequencePolicy,
			OptStartSeq:   uint64(r.first),
		}
		consumer, err := r.js.OrderedConsumer(r.ctx, r.stream, config)
		if err != nil {
			return err
		}
		reader, err := consumer.Messages(jetstream.PullMaxMessages(r.inFlight()), jetstream.PullHeartbeat(replayHeartbeat))
		if err != nil {
			return err
		}
		defer reader.Stop()
		parts := r.pauses + 1
		for part := range parts {
			if part > 0 {
				if err := r.report("pause"); err != nil {
					return err
				}
			}
			first := r.first + r.messages*part/parts
			end := r.first + r.messages*(part+1)/parts
			if err := r.checkNumbered(reader, first, end); err != nil {
				return err
			}
		}
		return nil
	}, nil
}

func (r *round) checkNumbered(reader jetstream.MessagesContext, first int, end int) error {
	expected := make([]byte, r.size)
	for sequence := first; sequence < end; sequence++ {
		message, err := reader.Next(jetstream.NextContext(r.ctx))
		if err != nil {
			return fmt.Errorf("message %d has not arrived: %w", sequence, err)
		}
		r.writeNumbered(expected, sequence)
		isOnSubject := message.Subject() == subjectOf(r.stream, sequence%numberedSubjects)
		if !isOnSubject || !bytes.Equal(message.Data(), expected) {
			return fmt.Errorf("%s is not what was published as message %d", message.Reply(), sequence)
		}
	}
	return nil
}
