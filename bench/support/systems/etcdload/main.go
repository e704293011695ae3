// Runs closed-loop clients against etcd, with the main flags and the result of `kvorum bench`.
//
// bench/support/systems/etcd.py builds it with the dependencies in tests/etcd/reference/go.mod.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"os/signal"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// Clients reconnect at this interval; gRPC's default backoff grows to two minutes.
const reconnectMax = 100 * time.Millisecond

var (
	op          = flag.String("op", "put", "put, txn, get, keepalive, watch or prefixes")
	clients     = flag.Int("clients", 1, "concurrent requests")
	conns       = flag.Int("conns", 1, "connections that the clients share")
	total       = flag.Int64("total", 0, "number of operations (alternative to -seconds)")
	seconds     = flag.Float64("seconds", 0, "duration (alternative to -total)")
	valueBytes  = flag.Int("value-bytes", 256, "size of each value")
	keyCount    = flag.Int("keys", 100000, "number of distinct keys")
	timeout     = flag.Float64("timeout", 30, "seconds per operation")
	idleWatches = flag.Int("idle-watches", 0, "watches on distinct prefixes that are never written")
	announce    = flag.Bool("announce", false, "print a line when the clock starts")
	endpoints   = flag.String("endpoints", "127.0.0.1:2379", "host:port,...; assigned to connections round-robin")
)

type client struct {
	connection *clientv3.Client
	renew      func() error // set for -op keepalive
	latencies  []int64      // microseconds
	failed     int64
}

func main() {
	flag.Bool("json", true, "accepted because kvorum bench has it; the output is always JSON")
	flag.Parse()
	if (*total > 0) == (*seconds > 0) {
		fail("specify exactly one of -total and -seconds")
	}
	value := strings.Repeat("v", *valueBytes)
	keys := shuffledKeys(*keyCount)
	connections := connect(keys[0], value)
	watchIdly(connections)

	workers := make([]*client, *clients)
	var taken, lastSuccess, longestPause, interrupted int64
	var group sync.WaitGroup
	interrupts := make(chan os.Signal, 1)
	signal.Notify(interrupts, os.Interrupt)
	go func() {
		<-interrupts
		atomic.StoreInt64(&interrupted, 1)
	}()
	if *op == "watch" || *op == "prefixes" {
		watch(connections, value)
		return
	}
	renewals := make([]func() error, *clients)
	if *op == "keepalive" {
		renewals = keepAlive(connections)
	}
	if *announce {
		fmt.Println("started")
	}
	cpuBefore, began := cpuSeconds(), time.Now()
	for number := range workers {
		worker := &client{connection: connections[number%len(connections)], renew: renewals[number]}
		workers[number] = worker
		group.Add(1)
		go func() {
			defer group.Done()
			for {
				index := atomic.AddInt64(&taken, 1) - 1
				sent := time.Since(began)
				isLast := (*total > 0 && index >= *total) || (*seconds > 0 && sent.Seconds() >= *seconds)
				if isLast || atomic.LoadInt64(&interrupted) != 0 {
					return
				}
				if err := worker.do(index, keys, value); err != nil {
					worker.failed++
					continue
				}
				done := time.Since(began)
				worker.latencies = append(worker.latencies, (done - sent).Microseconds())
				recordPause(&lastSuccess, &longestPause, int64(done))
			}
		}()
	}
	group.Wait()
	recordPause(&lastSuccess, &longestPause, int64(time.Since(began)))
	report(workers, time.Since(began).Seconds(), cpuSeconds()-cpuBefore, longestPause)
}

// shuffledKeys returns every key once, in the same order in each run.
func shuffledKeys(count int) []string {
	keys := make([]string, count)
	for index, number := range rand.New(rand.NewSource(0)).Perm(count) {
		keys[index] = fmt.Sprintf("_bench/kept/%09d", number)
	}
	return keys
}

// connect opens the connections and uses each once, before the clock starts.
func connect(key, value string) []*clientv3.Client {
	servers := strings.Split(*endpoints, ",")
	connections := make([]*clientv3.Client, *conns)
	for number := range connections {
		connection, err := clientv3.New(clientv3.Config{
			Endpoints: []string{servers[number%len(servers)]},
			Logger:    zap.NewNop(),
			DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
				Backoff: backoff.Config{BaseDelay: reconnectMax, Multiplier: 1, MaxDelay: reconnectMax},
			})},
		})
		if err != nil {
			fail(err.Error())
		}
		if err := call(connection, *op != "get", key, value); err != nil {
			fail(err.Error())
		}
		connections[number] = connection
	}
	return connections
}

// do performs one operation. Its sequence number selects the key.
func (worker *client) do(number int64, keys []string, value string) error {
	if worker.renew != nil {
		return worker.renew()
	}
	isPut := *op == "put" || *op == "txn"
	return call(worker.connection, isPut, keys[number%int64(len(keys))], value)
}

func call(connection *clientv3.Client, isPut bool, key, value string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(*timeout*1e9))
	defer cancel()
	var err error
	switch {
	case *op == "txn":
		exists := clientv3.Compare(clientv3.ModRevision(key), ">", 0)
		_, err = connection.Txn(ctx).If(exists).Then(clientv3.OpPut(key, value)).Commit()
	case isPut:
		_, err = connection.Put(ctx, key, value)
	default:
		_, err = connection.Get(ctx, key)
	}
	return err
}

// recordPause updates the longest interval in which no client completed an operation.
func recordPause(last, longest *int64, now int64) {
	before := atomic.SwapInt64(last, now)
	for {
		current := atomic.LoadInt64(longest)
		if now-before <= current || atomic.CompareAndSwapInt64(longest, current, now-before) {
			return
		}
	}
}

func report(workers []*client, elapsed, cpu float64, longestPause int64) {
	var latencies []int64
	var failed int64
	for _, worker := range workers {
		latencies = append(latencies, worker.latencies...)
		failed += worker.failed
	}
	sort.Slice(latencies, func(i, j int) bool { return latencies[i] < latencies[j] })
	percentile := func(quantile float64) float64 {
		if len(latencies) == 0 {
			return 0
		}
		return float64(latencies[int(quantile*float64(len(latencies)-1))]) / 1e3
	}
	result, err := json.Marshal(map[string]interface{}{
		"op": *op, "conns": *conns, "clients": *clients, "value_bytes": *valueBytes,
		"ops": len(latencies), "failed": failed, "seconds": elapsed,
		"per_s": float64(len(latencies)) / elapsed, "p50_ms": percentile(0.5),
		"p99_ms": percentile(0.99), "p999_ms": percentile(0.999), "max_ms": percentile(1),
		"pause_ms": float64(longestPause) / 1e6, "client_cpu_s": cpu,
	})
	if err != nil {
		fail(err.Error())
	}
	fmt.Println(string(result))
}

func cpuSeconds() float64 {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		return 0
	}
	return float64(usage.Utime.Nano()+usage.Stime.Nano()) / 1e9
}

func fail(reason string) {
	fmt.Fprintln(os.Stderr, reason)
	os.Exit(1)
}
