// Loads that pull stored messages. An operation is one delivered and acknowledged message.

package main

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	filters = 10
	// The filters select one of this many messages.
	filteredOneIn = 4
	manyConsumers = 100
	queueWorkers  = 4
	pullBatchMin  = 10
)

func consumeAll(r *round) (measured, error) {
	stream, err := r.fillStream(jetstream.StreamConfig{Name: "EVENTS"}, r.messages, 1)
	if err != nil {
		return nil, err
	}
	return r.prepareConsumers(stream, []jetstream.ConsumerConfig{{}})
}

func consumeFiltered(r *round) (measured, error) {
	config := jetstream.StreamConfig{Name: "EVENTS"}
	stream, err := r.fillStream(config, r.messages*filteredOneIn, filters*filteredOneIn)
	if err != nil {
		return nil, err
	}
	var subjects []string
	for number := range filters {
		subjects = append(subjects, subjectOf(config.Name, number*filteredOneIn))
	}
	return r.prepareConsumers(stream, []jetstream.ConsumerConfig{{FilterSubjects: subjects}})
}

func consumeWithMany(r *round) (measured, error) {
	config := jetstream.StreamConfig{Name: "EVENTS"}
	stream, err := r.fillStream(config, r.messages, manyConsumers)
	if err != nil {
		return nil, err
	}
	var configs []jetstream.ConsumerConfig
	for number := range manyConsumers {
		configs = append(configs, jetstream.ConsumerConfig{FilterSubject: subjectOf(config.Name, number)})
	}
	return r.prepareConsumers(stream, configs)
}

func consumeWorkQueue(r *round) (measured, error) {
	stream, err := r.fillStream(jetstream.StreamConfig{Name: "JOBS", Retention: jetstream.WorkQueuePolicy}, r.messages, 1)
	if err != nil {
		return nil, err
	}
	consumer, err := stream.CreateConsumer(r.ctx, jetstream.ConsumerConfig{Durable: "workers"})
	if err != nil {
		return nil, err
	}
	return func() error {
		if err := r.pull(slices.Repeat([]jetstream.Consumer{consumer}, queueWorkers), jetstream.Msg.Ack); err != nil {
			return err
		}
		return r.waitForMessages(stream, 0)
	}, nil
}

// moveDeadLetters terminates every message. If the server has no dead letters, the client publishes them itself.
func moveDeadLetters(r *round) (measured, error) {
	stream, err := r.fillStream(jetstream.StreamConfig{Name: "JOBS"}, r.messages, 1)
	if err != nil {
		return nil, err
	}
	target, err := r.createStream(jetstream.StreamConfig{Name: "DEAD", Discard: jetstream.DiscardNew})
	if err != nil {
		return nil, err
	}
	config := jetstream.ConsumerConfig{Durable: "worker"}
	giveUp := r.publishAndTerminate
	if r.hasDeadLetters {
		config.Metadata = map[string]string{"natsfleet.dead_letter.stream": "DEAD"}
		giveUp = jetstream.Msg.Term
	}
	consumer, err := stream.CreateConsumer(r.ctx, config)
	if err != nil {
		return nil, err
	}
	return func() error {
		if err := r.pull([]jetstream.Consumer{consumer}, giveUp); err != nil {
			return err
		}
		return r.waitForMessages(target, r.messages)
	}, nil
}

func (r *round) publishAndTerminate(message jetstream.Msg) error {
	letter := &nats.Msg{
		Subject: subjectOf("DEAD", 0),
		Header:  nats.Header{jetstream.MsgIDHeader: {message.Reply()}},
		Data:    message.Data(),
	}
	if err := r.publishAsync(letter); err != nil {
		return err
	}
	return message.Term()
}

// prepareConsumers creates durable consumers, which together must match the round's number of messages.
func (r *round) prepareConsumers(stream jetstream.Stream, configs []jetstream.ConsumerConfig) (measured, error) {
	var consumers []jetstream.Consumer
	for number, config := range configs {
		config.Durable = fmt.Sprintf("c%d", number)
		consumer, err := stream.CreateConsumer(r.ctx, config)
		if err != nil {
			return nil, err
		}
		consumers = append(consumers, consumer)
	}
	return func() error { return r.pull(consumers, jetstream.Msg.Ack) }, nil
}

// pull reads from all consumers at once, and returns when the server has taken the answer to every message.
func (r *round) pull(consumers []jetstream.Consumer, answer func(jetstream.Msg) error) error {
	var received atomic.Int64
	done := make(chan struct{})
	handle := func(message jetstream.Msg) {
		if err := answer(message); err != nil {
			r.fail(err)
		}
		if received.Add(1) == int64(r.messages) {
			close(done)
		}
	}
	batch := max(r.inFlight()/2/len(consumers), pullBatchMin)
	for _, consumer := range consumers {
		reader, err := consumer.Consume(handle, jetstream.PullMaxMessages(batch))
		if err != nil {
			return err
		}
		defer reader.Stop()
	}
	if err := r.wait(done); err != nil {
		return fmt.Errorf("%d of %d messages have arrived: %w", received.Load(), r.messages, err)
	}
	for _, consumer := range consumers {
		if err := r.waitForAcks(consumer); err != nil {
			return err
		}
	}
	if count := received.Load(); count != int64(r.messages) {
		return fmt.Errorf("%d messages have arrived instead of %d", count, r.messages)
	}
	return nil
}

func (r *round) waitForAcks(consumer jetstream.Consumer) error {
	return r.waitForCount("unacknowledged messages", 0, func() (int, error) {
		info, err := consumer.Info(r.ctx)
		if err != nil {
			return 0, err
		}
		return info.NumAckPending + int(info.NumPending), nil
	})
}
