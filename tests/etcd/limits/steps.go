// The steps of test_limits.py: `steps HOST:PORT STEP PREFIX COUNT SIZE`.
//
// A step works on the keys with a prefix. It checks the responses, and fails if one is wrong.
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	stepTimeout  = 10 * time.Minute
	txnOpsMax    = 128
	txnBytesMax  = 1 << 20
	writers      = 16
	keysPerLease = 1000
	pageKeys     = 500
	leaseSeconds = 3600
)

type step struct {
	*clientv3.Client
	ctx         context.Context
	prefix      string
	count, size int
}

var steps = map[string]func(step){
	"fill":          func(s step) { s.fill(func(int) clientv3.LeaseID { return 0 }) },
	"overwrite":     step.overwrite,
	"long-keys":     step.longKeys,
	"large-value":   step.largeValue,
	"many-leases":   step.manyLeases,
	"one-lease":     step.oneLease,
	"delete":        func(s step) { s.delete(false) },
	"delete-values": func(s step) { s.delete(true) },
	"compare":       step.compare,
	"txn-reads":     step.txnReads,
	"history":       step.history,
	"count":         func(s step) { s.readRange(0, clientv3.WithCountOnly()) },
	"first-page":    func(s step) { s.readRange(pageKeys, clientv3.WithLimit(pageKeys)) },
	"range":         func(s step) { s.readFirst(s.count) },
	"ranges":        func(s step) { parallel(8, 8, func(int) { s.readFirst(s.count) }) },
	"replay":        step.replay,
	"last-revision": step.lastRevision,
	"connections":   step.connections,
}

func main() {
	name, prefix := os.Args[2], os.Args[3]
	count, size := must(strconv.Atoi(os.Args[4])), must(strconv.Atoi(os.Args[5]))
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	steps[name](step{dial(), ctx, prefix, count, size})
}

func fail(reason string) {
	fmt.Fprintln(os.Stderr, reason)
	os.Exit(1)
}

func dial() *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: []string{os.Args[1]}, MaxCallSendMsgSize: 1 << 30}))
}

func must[T any](result T, err error) T {
	if err != nil {
		fail(err.Error())
	}
	return result
}

func expect(what string, actual, expected int) {
	if actual != expected {
		fail(fmt.Sprintf("%s: got %d, expected %d", what, actual, expected))
	}
}

// parallel calls do(0) to do(count-1) from the given number of goroutines.
func parallel(count, goroutines int, do func(int)) {
	var next int64
	var group sync.WaitGroup
	for worker := 0; worker < goroutines; worker++ {
		group.Add(1)
		go func() {
			defer group.Done()
			for index := atomic.AddInt64(&next, 1); index <= int64(count); index = atomic.AddInt64(&next, 1) {
				do(int(index - 1))
			}
		}()
	}
	group.Wait()
}

func (s step) key(index int) string {
	return fmt.Sprintf("%s%08d", s.prefix, index)
}

func (s step) fill(leaseOf func(int) clientv3.LeaseID) {
	value, batch := strings.Repeat("v", s.size), txnOpsMax
	if batch*s.size > txnBytesMax {
		batch = txnBytesMax / s.size
	}
	parallel((s.count+batch-1)/batch, writers, func(number int) {
		var puts []clientv3.Op
		for index := number * batch; index < (number+1)*batch && index < s.count; index++ {
			puts = append(puts, clientv3.OpPut(s.key(index), value, clientv3.WithLease(leaseOf(index))))
		}
		must(s.Txn(s.ctx).Then(puts...).Commit())
	})
}

func (s step) overwrite() {
	value := strings.Repeat("v", s.size)
	parallel(s.count, 256, func(int) { must(s.Put(s.ctx, s.prefix, value)) })
}

func (s step) longKeys() {
	s.prefix += strings.Repeat("k", s.size-len(s.key(0)))
	for index := s.count - 1; index >= 0; index-- {
		must(s.Put(s.ctx, s.key(index), ""))
	}
	s.readFirst(s.count)
}

func (s step) largeValue() {
	must(s.Put(s.ctx, s.prefix, strings.Repeat("v", s.size)))
	expect("value bytes", len(must(s.Get(s.ctx, s.prefix)).Kvs[0].Value), s.size)
}

func (s step) manyLeases() {
	leases := make([]clientv3.LeaseID, s.count/keysPerLease+1)
	for index := range leases {
		leases[index] = must(s.Grant(s.ctx, leaseSeconds)).ID
	}
	s.fill(func(index int) clientv3.LeaseID { return leases[index/keysPerLease] })
	expect("renewed TTL", int(must(s.KeepAliveOnce(s.ctx, leases[0])).TTL), leaseSeconds)
	expect("keys", s.countKeys(), s.count)
}

func (s step) oneLease() {
	lease := must(s.Grant(s.ctx, leaseSeconds)).ID
	s.fill(func(int) clientv3.LeaseID { return lease })
	attached := must(s.TimeToLive(s.ctx, lease, clientv3.WithAttachedKeys())).Keys
	expect("attached keys", len(attached), s.count)
	must(s.Revoke(s.ctx, lease))
	expect("remaining keys", s.countKeys(), 0)
}

func (s step) delete(withValues bool) {
	options, previous := []clientv3.OpOption{clientv3.WithPrefix()}, 0
	if withValues {
		options, previous = append(options, clientv3.WithPrevKV()), s.count
	}
	response := must(s.Delete(s.ctx, s.prefix, options...))
	expect("deleted keys", int(response.Deleted), s.count)
	expect("previous values", len(response.PrevKvs), previous)
}

func (s step) compare() {
	allExist := clientv3.Compare(clientv3.Version(s.prefix), ">", 0).WithPrefix()
	var siblings []clientv3.Op
	for index := 0; index < 8; index++ {
		put := clientv3.OpPut(fmt.Sprint("sibling/", index), "")
		isMissing := clientv3.Compare(clientv3.Version("missing"), "=", 0)
		siblings = append(siblings, clientv3.OpTxn([]clientv3.Cmp{isMissing}, []clientv3.Op{put}, nil))
	}
	response := must(s.Txn(s.ctx).If(allExist).Then(siblings...).Commit())
	expect("nested results", len(response.Responses), len(siblings))
}

func (s step) txnReads() {
	all, newestFirst := clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortDescend)
	results := must(s.Txn(s.ctx).Then(
		clientv3.OpPut(s.key(1), "changed"),
		clientv3.OpGet(s.prefix, all),
		clientv3.OpGet(s.prefix, all, clientv3.WithCountOnly()),
		clientv3.OpGet(s.prefix, all, newestFirst),
	).Commit()).Responses
	expect("keys", len(results[1].GetResponseRange().Kvs), s.count)
	expect("count", int(results[2].GetResponseRange().Count), s.count)
	sorted := results[3].GetResponseRange().Kvs
	expect("sorted keys", len(sorted), s.count)
	expect("bytes of the newest value", len(sorted[0].Value), len("changed"))
}

// history reads `count` of a key's oldest versions in one transaction that also writes.
func (s step) history() {
	created := must(s.Get(s.ctx, s.prefix)).Kvs[0].CreateRevision
	var reads [2][]clientv3.Op // nested, because one branch may have only txnOpsMax operations
	for index := 0; index < s.count; index++ {
		reads[index%2] = append(reads[index%2], clientv3.OpGet(s.prefix, clientv3.WithRev(created+int64(index))))
	}
	results := must(s.Txn(s.ctx).Then(
		clientv3.OpTxn(nil, reads[0], nil), clientv3.OpTxn(nil, reads[1], nil), clientv3.OpPut("written", ""),
	).Commit()).Responses
	for index, result := range results[0].GetResponseTxn().Responses {
		expect("version", int(result.GetResponseRange().Kvs[0].Version), 2*index+1)
	}
}

func (s step) countKeys() int {
	return int(must(s.Get(s.ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Count)
}

func (s step) readRange(keys int, option clientv3.OpOption) {
	response := must(s.Get(s.ctx, s.prefix, clientv3.WithPrefix(), option))
	expect("count", int(response.Count), s.count)
	expect("keys", len(response.Kvs), keys)
}

func (s step) readFirst(count int) {
	keys := must(s.Get(s.ctx, s.key(0), clientv3.WithRange(s.key(count)))).Kvs
	expect("keys", len(keys), count)
	for index, kv := range keys {
		if string(kv.Key) != s.key(index) {
			fail(fmt.Sprintf("key %d is out of order", index))
		}
	}
}

func (s step) replay() {
	events := 0
	for response := range s.Watch(s.ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithRev(1)) {
		must(0, response.Err())
		if events += len(response.Events); events >= s.count {
			break
		}
	}
	expect("events", events, s.count)
}

func (s step) lastRevision() {
	revision := clientv3.WithRev(must(s.Get(s.ctx, s.prefix)).Header.Revision)
	response := <-s.Watch(s.ctx, s.prefix, clientv3.WithPrefix(), revision)
	must(0, response.Err())
	expect("events in one response", len(response.Events), s.count)
}

func (s step) connections() {
	var limit syscall.Rlimit
	must(0, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	limit.Cur = limit.Max
	must(0, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit))
	watches := make([]clientv3.WatchChan, s.count)
	parallel(s.count, writers, func(index int) {
		watches[index] = dial().Watch(s.ctx, s.prefix, clientv3.WithCreatedNotify())
		response := <-watches[index]
		must(0, response.Err())
	})
	must(s.Put(s.ctx, s.prefix, ""))
	for _, watch := range watches {
		expect("events", len((<-watch).Events), 1)
	}
}
