package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// All clients watch this prefix. Each round puts a batch of keys, limited by the events it causes.
// The next round starts when every client has received them.
//
// With -op prefixes, each client has its own prefix, and a round puts a key for each of the next
// roundPrefixes clients.
const (
	roundPrefixes = 100
	watched       = "_bench/kept/watched/"
	roundPutsMax  = 16
	roundEvents   = 10000
)

// prefixOf returns the prefix that a client watches.
func prefixOf(client int) string {
	if *op == "prefixes" {
		return fmt.Sprintf("%s%d/", watched, client)
	}
	return watched
}

// openAll calls open for `count` watches concurrently, because each waits for the server.
func openAll(count int, open func(number int)) {
	var group sync.WaitGroup
	group.Add(count)
	for number := 0; number < count; number++ {
		go func(number int) {
			defer group.Done()
			open(number)
		}(number)
	}
	group.Wait()
}

// watchIdly opens the watches of -idle-watches.
func watchIdly(connections []*clientv3.Client) {
	openAll(*idleWatches, func(number int) {
		prefix := fmt.Sprintf("idle/%d/", number)
		connections[number%len(connections)].Watch(context.Background(), prefix, clientv3.WithPrefix())
	})
}

// watch measures the delivery of events to all clients, timed from the start of each put.
func watch(connections []*clientv3.Client, value string) {
	ctx := context.Background()
	first, err := connections[0].Put(ctx, "watch", "")
	if err != nil {
		fail(err.Error())
	}
	began := time.Now()
	var missing sync.WaitGroup
	watchers := make([]*client, *clients)
	openAll(len(watchers), func(number int) {
		watcher := &client{connection: connections[number%len(connections)]}
		watchers[number] = watcher
		events := watcher.connection.Watch(
			ctx, prefixOf(number), clientv3.WithPrefix(), clientv3.WithRev(first.Header.Revision+1))
		go func() {
			for response := range events {
				for _, event := range response.Events {
					sent := time.Duration(binary.BigEndian.Uint64(event.Kv.Value))
					watcher.latencies = append(watcher.latencies, (time.Since(began) - sent).Microseconds())
					missing.Done()
				}
			}
		}()
	})
	roundPuts := roundEvents / len(watchers)
	if roundPuts > roundPutsMax {
		roundPuts = roundPutsMax
	} else if roundPuts < 1 {
		roundPuts = 1
	}
	eventsPerPut, puts := len(watchers), 0
	if *op == "prefixes" {
		roundPuts, eventsPerPut = roundPrefixes, 1
	}
	round := func() {
		missing.Add(roundPuts * eventsPerPut)
		for number := 0; number < roundPuts; number++ {
			connection := connections[number%len(connections)]
			key := fmt.Sprintf("%s%d", prefixOf(puts%len(watchers)), number)
			puts++
			go func() {
				stamp := make([]byte, 8)
				binary.BigEndian.PutUint64(stamp, uint64(time.Since(began)))
				if _, err := connection.Put(ctx, key, string(stamp)+value); err != nil {
					fail(err.Error())
				}
			}()
		}
		missing.Wait()
	}

	for puts*eventsPerPut < len(watchers) { // so that every watch is active before the clock starts
		round()
	}
	for _, watcher := range watchers {
		watcher.latencies = nil
	}
	cpuBefore, started := cpuSeconds(), time.Now()
	for time.Since(started).Seconds() < *seconds {
		round()
	}
	report(watchers, time.Since(started).Seconds(), cpuSeconds()-cpuBefore, 0)
}
