// Workers that use Consume and Fetch at their defaults: workers URL...
//
// One of each kind starts at every URL. Each job is printed as a line of JSON. The program ends with its input.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

type arrival struct {
	Worker     string  `json:"worker"`
	Job        string  `json:"job"`
	At         float64 `json:"at_s"`
	Reconnects uint64  `json:"reconnects"`
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func start(name, url string) (jetstream.Consumer, jetstream.MessageHandler) {
	connection := must(nats.Connect(url))
	config := jetstream.ConsumerConfig{Durable: name}
	consumer := must(must(jetstream.New(connection)).CreateConsumer(context.Background(), "JOBS", config))
	return consumer, func(message jetstream.Msg) {
		now := float64(time.Now().UnixMicro()) / 1e6
		line := must(json.Marshal(arrival{name, string(message.Data()), now, connection.Stats().Reconnects}))
		fmt.Println(string(line))
		if err := message.Ack(); err != nil {
			log.Println(name, err)
		}
	}
}

func fetch(consumer jetstream.Consumer, handle jetstream.MessageHandler) {
	for {
		batch, err := consumer.Fetch(1)
		if err == nil {
			for message := range batch.Messages() {
				handle(message)
			}
			err = batch.Error()
		}
		if err != nil {
			time.Sleep(10 * time.Millisecond) // An error that comes at once must not make this a busy loop.
		}
	}
}

func main() {
	for number, url := range os.Args[1:] {
		consumer, handle := start(fmt.Sprint("Consume", number+1), url)
		must(consumer.Consume(handle))
		go fetch(start(fmt.Sprint("Fetch", number+1), url))
	}
	must(io.Copy(io.Discard, os.Stdin))
}
