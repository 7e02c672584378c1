// Loads that publish to one stream.

package main

import (
	"strconv"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const counters = 1000

func publishPlain(r *round) (measured, error) {
	return r.preparePublishes(jetstream.StreamConfig{}, 1, func(*nats.Msg, int) {})
}

func publishCompressed(r *round) (measured, error) {
	config := jetstream.StreamConfig{Compression: jetstream.S2Compression}
	return r.preparePublishes(config, 1, func(*nats.Msg, int) {})
}

func publishHeaders(r *round) (measured, error) {
	return r.preparePublishes(jetstream.StreamConfig{}, 1, func(message *nats.Msg, number int) {
		message.Header = nats.Header{
			"Content-Type": {"application/json"},
			"Tenant":       {"shop-7"},
			"Request-Id":   {strconv.Itoa(number)},
			"Schema":       {"https://example.com/schemas/order/3"},
		}
	})
}

func publishMessageIDs(r *round) (measured, error) {
	return r.preparePublishes(jetstream.StreamConfig{}, 1, func(message *nats.Msg, number int) {
		message.Header = nats.Header{jetstream.MsgIDHeader: {"order-" + strconv.Itoa(number)}}
	})
}

func publishWithTTL(r *round) (measured, error) {
	return r.preparePublishes(jetstream.StreamConfig{AllowMsgTTL: true}, 1, func(message *nats.Msg, _ int) {
		message.Header = nats.Header{jetstream.MsgTTLHeader: {"1h"}}
	})
}

func publishIncrements(r *round) (measured, error) {
	return r.preparePublishes(jetstream.StreamConfig{AllowMsgCounter: true}, counters, func(message *nats.Msg, _ int) {
		message.Header = nats.Header{"Nats-Incr": {"+1"}}
	})
}

// preparePublishes returns the load that fills an empty stream. `decorate` adds the headers of each message.
func (r *round) preparePublishes(
	config jetstream.StreamConfig, subjects int, decorate func(*nats.Msg, int),
) (measured, error) {
	config.Name = "EVENTS"
	stream, err := r.createStream(config)
	if err != nil {
		return nil, err
	}
	build := r.spreadOver(config.Name, subjects)
	return func() error {
		err := r.publish(r.messages, func(number int) *nats.Msg {
			message := build(number)
			decorate(message, number)
			return message
		})
		if err != nil {
			return err
		}
		return r.waitForMessages(stream, r.messages)
	}, nil
}
