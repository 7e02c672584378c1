// The workload of python_client.py, with nats.go. It takes the same arguments and prints the same report.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	timeout = 5 * time.Second
	pause   = 20 * time.Millisecond
	// How long after a reconnect its consequences may show, such as the redelivery of a message.
	aftermath = 8 * time.Second
)

type tally struct {
	Count       int            `json:"count"`
	Errors      map[string]int `json:"errors"`
	AtReconnect int            `json:"at_reconnect"`
	LongestS    float64        `json:"longest_s"`
}

var (
	lock        sync.Mutex
	report      = map[string]*tally{}
	conn        *nats.Conn
	reconnected atomic.Int64
	stopping    atomic.Bool
)

type violation string

func (text violation) Error() string { return string(text) }

func record(name string, start time.Time, err error) {
	lock.Lock()
	defer lock.Unlock()
	if report[name] == nil {
		report[name] = &tally{Errors: map[string]int{}}
	}
	entry := report[name]
	entry.Count++
	isOwn := !conn.IsConnected() || reconnected.Load() >= start.UnixNano()
	switch {
	case errors.As(err, new(violation)), err != nil && !isOwn:
		entry.Errors[err.Error()]++
		fmt.Fprintln(os.Stderr, time.Now().Format("15:04:05.000"), "go", name, err)
	case err != nil:
		entry.AtReconnect++
		fmt.Fprintln(os.Stderr, time.Now().Format("15:04:05.000"), "go", name, "at a reconnect", err)
	case !isOwn:
		entry.LongestS = max(entry.LongestS, time.Since(start).Seconds())
	}
}

func attempt(name string, action func(context.Context) error) bool {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	start := time.Now()
	err := action(ctx)
	record(name, start, err)
	return err == nil
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// A payload has a number and the time at which it was sent.
func stamp(number int) []byte { return fmt.Appendf(nil, "%d %d", number, time.Now().UnixNano()) }

func parse(payload []byte) (int, time.Time) {
	number, sent, _ := strings.Cut(string(payload), " ")
	return must(strconv.Atoi(number)), time.Unix(0, must(strconv.ParseInt(sent, 10, 64)))
}

func main() {
	noteReconnect := func(*nats.Conn) { reconnected.Store(time.Now().UnixNano()) }
	conn = must(nats.Connect(os.Args[1], nats.DontRandomize(), nats.MaxReconnects(-1), nats.ReconnectWait(pause),
		nats.ReconnectHandler(noteReconnect), nats.DisconnectHandler(noteReconnect)))
	js, ctx := must(jetstream.New(conn)), context.Background()
	orders := must(js.Stream(ctx, "ORDERS"))
	worker := must(orders.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "go", FilterSubject: "orders.go", AckWait: timeout}))
	bucket, store := must(js.KeyValue(ctx, "STATE")), must(js.ObjectStore(ctx, "FILES"))
	watcher := must(bucket.Watch(ctx, "go.*", jetstream.UpdatesOnly()))
	var published, acked, written, watched sync.Map
	var tasks sync.WaitGroup
	repeat := func(wait time.Duration, step func(number int)) {
		tasks.Go(func() {
			for number := 1; !stopping.Load(); number++ {
				step(number)
				time.Sleep(wait)
			}
		})
	}
	repeat(pause, func(number int) {
		if attempt("publish", func(ctx context.Context) error {
			_, err := js.Publish(ctx, "orders.go", stamp(number), jetstream.WithRetryAttempts(0))
			return err
		}) {
			published.Store(number, true)
		}
	})
	repeat(pause, func(number int) {
		key, value := fmt.Sprint("go.", number%1000), stamp(number)
		// KeyValue.Put has no option that turns retries off.
		if attempt("put", func(ctx context.Context) error {
			_, err := js.Publish(ctx, "$KV.STATE."+key, value, jetstream.WithRetryAttempts(0))
			return err
		}) {
			written.Store(number, true)
		}
		// A follower may answer, so the key need not exist yet.
		attempt("get", func(ctx context.Context) error {
			if _, err := bucket.Get(ctx, key); !errors.Is(err, jetstream.ErrKeyNotFound) {
				return err
			}
			return nil
		})
	})
	repeat(5*pause, func(number int) {
		name := fmt.Sprint("go-", number)
		attempt("API", func(ctx context.Context) error { _, err := orders.Info(ctx); return err })
		attempt("API", func(ctx context.Context) error { _, err := js.AccountInfo(ctx); return err })
		if attempt("API", func(ctx context.Context) error {
			_, err := orders.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: name})
			return err
		}) {
			attempt("API", func(ctx context.Context) error { return orders.DeleteConsumer(ctx, name) })
		}
	})
	repeat(5*pause, func(number int) {
		content := make([]byte, 256<<10)
		must(rand.Read(content))
		meta := jetstream.ObjectMeta{Name: "go", Opts: &jetstream.ObjectMetaOptions{ChunkSize: 8 << 10}}
		start := time.Now()
		if !attempt("upload", func(ctx context.Context) error { _, err := store.Put(ctx, meta, bytes.NewReader(content)); return err }) {
			return
		}
		time.Sleep(pause)
		attempt("download", func(ctx context.Context) error {
			info, err := store.GetInfo(ctx, "go")
			if err != nil || info.ModTime.Before(start) {
				return ignoreStale(err)
			}
			files, err := js.Stream(ctx, "OBJ_FILES")
			if err != nil {
				return err
			}
			chunks := "$O.FILES.C." + info.NUID
			state, err := files.Info(ctx, jetstream.WithSubjectFilter(chunks))
			if err != nil {
				return err
			}
			if state.State.Subjects[chunks] != uint64(info.Chunks) {
				return violation("corrupt object")
			}
			found, err := store.GetBytes(ctx, "go")
			if errors.Is(err, jetstream.ErrDigestMismatch) {
				return violation("corrupt object")
			} else if err == nil && len(found) != len(content) {
				return violation("corrupt object")
			}
			return ignoreStale(err)
		})
	})
	go func() {
		for entry := range watcher.Updates() {
			number, sent := parse(entry.Value())
			var err error
			if _, isKnown := watched.LoadOrStore(number, true); isKnown {
				err = violation("duplicate")
			}
			record("watch", sent, err)
		}
	}()
	go func() {
		sequences := map[int]uint64{}
		for {
			start := time.Now()
			message, err := worker.Next(jetstream.FetchMaxWait(timeout))
			if err != nil {
				if !stopping.Load() && !errors.Is(err, nats.ErrTimeout) {
					record("pull", start, err)
					time.Sleep(pause)
				}
				continue
			}
			number, sent := parse(message.Data())
			meta := must(message.Metadata())
			_, wasAcked := acked.Load(number)
			if earlier, isKnown := sequences[number]; wasAcked || isKnown && earlier != meta.Sequence.Stream {
				err = violation("duplicate")
			} else if meta.NumDelivered > 1 {
				err = errors.New("redelivered")
			}
			sequences[number] = meta.Sequence.Stream
			// A worker that has lost a request in its reconnect is behind for a while.
			if time.Since(time.Unix(0, reconnected.Load())) < aftermath {
				sent = time.Unix(0, reconnected.Load())
			}
			record("pull", sent, err)
			if attempt("ack", message.DoubleAck) {
				acked.Store(number, true)
			} else {
				acked.Store(-number, true)
			}
		}
	}()
	fmt.Println("ready")
	must(io.Copy(io.Discard, os.Stdin))
	stopping.Store(true)
	tasks.Wait()
	awaitAll("pull", &published, &acked)
	awaitAll("watch", &written, &watched)
	lock.Lock()
	must(os.Stdout.Write(must(json.Marshal(report))))
}

// A follower may answer a direct get with the state before the upload.
func ignoreStale(err error) error {
	if errors.Is(err, jetstream.ErrObjectNotFound) {
		return nil
	}
	return err
}

// A negative number in `received` stands for a message whose ack has an unknown fate.
func awaitAll(name string, sent, received *sync.Map) {
	deadline := time.Now().Add(3 * timeout)
	for number := range sent.Range {
		for {
			_, has := received.Load(number)
			if _, isUnsure := received.Load(-number.(int)); has || isUnsure {
				break
			}
			if time.Now().After(deadline) {
				record(name, deadline, violation("missing"))
				break
			}
			time.Sleep(pause)
		}
	}
}
