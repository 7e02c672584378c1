// Loads on object stores and key-value buckets.

package main

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"sync"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	bucketName    = "bench"
	objectClients = 16
	watchers      = 4
)

// putAndGetObjects counts the upload and the download of one object as an operation.
func putAndGetObjects(r *round) (measured, error) {
	store, err := r.js.CreateObjectStore(r.ctx, jetstream.ObjectStoreConfig{Bucket: bucketName, Replicas: r.replicas})
	if err != nil {
		return nil, err
	}
	r.streams = append(r.streams, "OBJ_"+bucketName)
	return func() error {
		var clients sync.WaitGroup
		for client := range objectClients {
			clients.Go(func() {
				for number := client; number < r.messages; number += objectClients {
					if err := r.putAndGetObject(store, number); err != nil {
						r.fail(err)
						return
					}
				}
			})
		}
		clients.Wait()
		return context.Cause(r.ctx)
	}, nil
}

func (r *round) putAndGetObject(store jetstream.ObjectStore, number int) error {
	name := strconv.Itoa(number)
	if _, err := store.PutBytes(r.ctx, name, r.payload(number)); err != nil {
		return err
	}
	content, err := store.GetBytes(r.ctx, name)
	if err != nil {
		return err
	}
	if !bytes.Equal(content, r.payload(number)) {
		return fmt.Errorf("object %s has changed", name)
	}
	return nil
}

// updateWatchedKeys counts a put and its delivery to every watcher as an operation. Each put has a key of its own.
func updateWatchedKeys(r *round) (measured, error) {
	bucket, err := r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: bucketName, Replicas: r.replicas})
	if err != nil {
		return nil, err
	}
	r.streams = append(r.streams, "KV_"+bucketName)
	var readers sync.WaitGroup
	for range watchers {
		watcher, err := bucket.WatchAll(r.ctx, jetstream.UpdatesOnly())
		if err != nil {
			return nil, err
		}
		readers.Go(func() {
			if err := r.readUpdates(watcher); err != nil {
				r.fail(err)
			}
		})
	}
	return func() error {
		if err := r.publish(r.messages, r.spreadOver("$KV."+bucketName, r.messages)); err != nil {
			return err
		}
		readers.Wait()
		return context.Cause(r.ctx)
	}, nil
}

func (r *round) readUpdates(watcher jetstream.KeyWatcher) error {
	for revision := 1; revision <= r.messages; revision++ {
		select {
		case entry := <-watcher.Updates():
			if entry == nil || entry.Revision() != uint64(revision) {
				return fmt.Errorf("a watcher has missed revision %d", revision)
			}
		case <-r.ctx.Done():
			return context.Cause(r.ctx)
		}
	}
	return nil
}
