// Loads in which a new stream copies the stored messages of others.

package main

import (
	"fmt"

	"github.com/nats-io/nats.go/jetstream"
)

const sources = 4

func copyToMirror(r *round) (measured, error) {
	if _, err := r.fillStream(jetstream.StreamConfig{Name: "ORIGIN"}, r.messages, 1); err != nil {
		return nil, err
	}
	return r.prepareCopy(jetstream.StreamConfig{Name: "COPY", Mirror: &jetstream.StreamSource{Name: "ORIGIN"}}), nil
}

func copyFromSources(r *round) (measured, error) {
	config := jetstream.StreamConfig{Name: "COPY"}
	for number := range sources {
		name := fmt.Sprintf("ORIGIN%d", number)
		if _, err := r.fillStream(jetstream.StreamConfig{Name: name}, r.share(number, sources), 1); err != nil {
			return nil, err
		}
		config.Sources = append(config.Sources, &jetstream.StreamSource{Name: name})
	}
	return r.prepareCopy(config), nil
}

func (r *round) prepareCopy(config jetstream.StreamConfig) measured {
	return func() error {
		stream, err := r.createStream(config)
		if err != nil {
			return err
		}
		return r.waitForMessages(stream, r.messages)
	}
}
