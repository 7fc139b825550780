// Load generator on etcd's own client. Arguments: number of keys, endpoints. Reads one order per line of stdin, and writes one
// outcome per line of stdout, both as JSON.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
)

const (
	keyPrefix    = "/registry/pods/"
	valueBytes   = 256
	objectPrefix = "/registry/nodes/"
	objectBytes  = 2048
	objects      = 6400
	holderBytes  = 96
	inFlight     = 64
	putsPerTxn   = 128
	rangeKeys    = 500
	watchers     = 4
	pace         = time.Millisecond
	deadline     = 10 * time.Minute
)

// A load runs until it has reached both Count and Ms.
type order struct {
	Action string
	Count  int64
	Ms     int64
	// Puts between two compactions. 0: none.
	CompactEvery int64
	List         list
}

// The keys that "fill-list" writes, and how "list" reads them.
type list struct {
	Prefix     string
	ValueBytes int
	// Writes the keys in their own order instead of a random one.
	IsOrdered bool
	KeysOnly  bool
	// 0: all keys at once.
	PageSize int64
	// 0: the latest.
	Revision int64
}

type outcome struct {
	Calls      int64   `json:"calls"`
	Seconds    float64 `json:"seconds"`
	P99Ms      float64 `json:"p99Ms"`
	FileBytes  int64   `json:"fileBytes"`
	InUseBytes int64   `json:"inUseBytes"`
	Revision   int64   `json:"revision"`
	Error      string  `json:"error,omitempty"`
}

var (
	endpoints []string
	client    *clientv3.Client
	// The numbers in the names of the keys, ascending.
	ids []uint64
	// Counts the puts across orders, so that compaction keeps its rhythm.
	puts atomic.Int64
)

func main() {
	keys, err := strconv.Atoi(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	endpoints = os.Args[2:]
	for at := range int64(keys) {
		ids = append(ids, idOf(at))
	}
	slices.Sort(ids)
	orders, outcomes := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var next order
		if orders.Decode(&next) != nil {
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), deadline)
		result, err := perform(ctx, next)
		cancel()
		if err != nil {
			result = outcome{Error: err.Error()}
		}
		if outcomes.Encode(result) != nil {
			return
		}
	}
}

func perform(ctx context.Context, o order) (outcome, error) {
	switch o.Action {
	case "connect":
		return outcome{}, connect(ctx)
	case "fill":
		return fill(ctx, int64(len(ids)), list{Prefix: keyPrefix, ValueBytes: valueBytes})
	case "fill-objects":
		return fill(ctx, objects, list{Prefix: objectPrefix, ValueBytes: objectBytes})
	case "fill-list":
		return fill(ctx, int64(len(ids)), o.List)
	case "list":
		return timeList(ctx, o.List)
	case "put":
		return drive(ctx, o, func(ctx context.Context, _, _ int64) error { return put(ctx, o.CompactEvery) })
	case "paced":
		return paced(ctx, o)
	case "get":
		return drive(ctx, o, func(ctx context.Context, _, _ int64) error {
			_, err := read(ctx, 1, randomKey())
			return err
		})
	case "range":
		// The range ends after its last key. With a limit instead, the servers would count all following keys.
		return drive(ctx, o, func(ctx context.Context, _, _ int64) error {
			from := rand.IntN(len(ids) - rangeKeys)
			_, err := read(ctx, rangeKeys, name(keyPrefix, ids[from]), clientv3.WithRange(name(keyPrefix, ids[from+rangeKeys])))
			return err
		})
	case "lock":
		return locks(ctx, o)
	case "replace":
		return replace(ctx, o)
	case "compact":
		// The put makes sure that the revision is not compacted yet.
		last, err := client.Put(ctx, randomKey(), randomValue(valueBytes))
		if err == nil {
			_, err = client.Compact(ctx, last.Header.Revision, clientv3.WithCompactPhysical())
		}
		return outcome{}, err
	case "defragment":
		_, err := client.Defragment(ctx, endpoints[0])
		return outcome{}, err
	case "status":
		status, err := client.Status(ctx, endpoints[0])
		if err != nil {
			return outcome{}, err
		}
		return outcome{FileBytes: status.DbSize, InUseBytes: status.DbSizeInUse, Revision: status.Header.Revision}, nil
	}
	return outcome{}, fmt.Errorf("unknown action %q", o.Action)
}

// Scatters the numbers over 48 bits. Each step is reversible, so no two collide.
func idOf(at int64) uint64 {
	id := uint64(at)
	for range 3 {
		id = id * 0x9e3779b97f4b & (1<<48 - 1)
		id ^= id >> 24
	}
	return id
}

func name(prefix string, id uint64) string { return fmt.Sprintf("%s%012x", prefix, id) }

func randomKey() string { return name(keyPrefix, ids[rand.IntN(len(ids))]) }

func randomValue(bytes int) string {
	value := make([]byte, 0, bytes)
	for len(value) < bytes {
		value = binary.LittleEndian.AppendUint64(value, rand.Uint64())
	}
	return string(value)
}

func newClient() (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
}

// Returns at the first linearizable answer. Polls the ports itself, because gRPC would wait a second after a refusal.
func connect(ctx context.Context) (err error) {
	if client != nil {
		client.Close()
	}
	for _, endpoint := range endpoints {
		for {
			if socket, err := net.Dial("tcp", endpoint); err == nil {
				socket.Close()
				break
			}
			if ctx.Err() != nil {
				return fmt.Errorf("nothing listens on %s", endpoint)
			}
			time.Sleep(5 * time.Millisecond)
		}
	}
	if client, err = newClient(); err == nil {
		_, err = client.Get(ctx, randomKey())
	}
	return err
}

// Keeps inFlight calls open, and ends at the first error. The calls are numbered from 0.
func drive(ctx context.Context, o order, call func(ctx context.Context, worker, number int64) error) (outcome, error) {
	var started, done atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	start := time.Now()
	for worker := range int64(inFlight) {
		group.Go(func() error {
			for {
				number := started.Add(1) - 1
				if number >= o.Count && time.Since(start).Milliseconds() >= o.Ms {
					return nil
				}
				if err := call(ctx, worker, number); err != nil {
					return err
				}
				done.Add(1)
			}
		})
	}
	err := group.Wait()
	return outcome{Calls: done.Load(), Seconds: time.Since(start).Seconds()}, err
}

func fill(ctx context.Context, keys int64, l list) (outcome, error) {
	return drive(ctx, order{Count: (keys + putsPerTxn - 1) / putsPerTxn}, func(ctx context.Context, _, txn int64) error {
		var ops []clientv3.Op
		for at := txn * putsPerTxn; at < min(keys, (txn+1)*putsPerTxn); at++ {
			id := idOf(at)
			if l.IsOrdered {
				id = ids[at]
			}
			ops = append(ops, clientv3.OpPut(name(l.Prefix, id), randomValue(l.ValueBytes)))
		}
		_, err := client.Txn(ctx).Then(ops...).Commit()
		return err
	})
}

// Compacts as Kubernetes does: up to the revision of one interval ago, without waiting for the removal.
func put(ctx context.Context, compactEvery int64) error {
	answer, err := client.Put(ctx, randomKey(), randomValue(valueBytes))
	if err == nil && compactEvery > 0 {
		if count := puts.Add(1); count%compactEvery == 0 && count > compactEvery {
			_, err = client.Compact(ctx, answer.Header.Revision-compactEvery)
		}
	}
	return err
}

func read(ctx context.Context, expected int, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	answer, err := client.Get(ctx, key, options...)
	if err == nil && len(answer.Kvs) != expected {
		err = fmt.Errorf("read %d keys at %s instead of %d", len(answer.Kvs), key, expected)
	}
	return answer, err
}

func timeList(ctx context.Context, l list) (outcome, error) {
	start := time.Now()
	keys, err := readList(ctx, l)
	if err == nil && keys != len(ids) {
		err = fmt.Errorf("read %d keys at %s instead of %d", keys, l.Prefix, len(ids))
	}
	return outcome{Calls: 1, Seconds: time.Since(start).Seconds()}, err
}

// Returns the number of keys. Reads pages as Kubernetes does: each from behind the last key, at the revision of the first.
func readList(ctx context.Context, l list) (keys int, err error) {
	from, revision := l.Prefix, l.Revision
	for {
		options := []clientv3.OpOption{
			clientv3.WithRange(clientv3.GetPrefixRangeEnd(l.Prefix)), clientv3.WithLimit(l.PageSize), clientv3.WithRev(revision),
		}
		if l.KeysOnly {
			options = append(options, clientv3.WithKeysOnly())
		}
		page, err := client.Get(ctx, from, options...)
		if err != nil {
			return 0, err
		}
		keys += len(page.Kvs)
		if !page.More {
			return keys, nil
		}
		from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
		if revision == 0 {
			revision = page.Header.Revision
		}
	}
}

// Open loop: a put starts when it is due, whether or not earlier ones are answered. Its time counts from its start,
// because Go's timers are up to a millisecond late.
func paced(ctx context.Context, o order) (outcome, error) {
	took := make([]time.Duration, time.Duration(o.Ms)*time.Millisecond/pace)
	group, ctx := errgroup.WithContext(ctx)
	start := time.Now()
	for at := range took {
		time.Sleep(time.Until(start.Add(time.Duration(at) * pace)))
		sent := time.Now()
		group.Go(func() error {
			err := put(ctx, 0)
			took[at] = time.Since(sent)
			return err
		})
	}
	err := group.Wait()
	slices.Sort(took)
	return outcome{Calls: int64(len(took)), Seconds: time.Since(start).Seconds(), P99Ms: took[len(took)*99/100].Seconds() * 1000}, err
}

// Takes and releases free locks with the two transactions of our recipe, which also reuses its lease. The names lie among the keys.
func locks(ctx context.Context, o order) (outcome, error) {
	var leases [inFlight]clientv3.LeaseID
	for at := range leases {
		lease, err := client.Grant(ctx, int64(deadline.Seconds()))
		if err != nil {
			return outcome{}, err
		}
		leases[at] = lease.ID
		defer client.Revoke(ctx, lease.ID)
	}
	return drive(ctx, o, func(ctx context.Context, worker, _ int64) error {
		queue := fmt.Sprintf("%s-%d/", randomKey(), worker)
		key := fmt.Sprintf("%s%x", queue, leases[worker])
		createdAt := func(revision int64) clientv3.Cmp { return clientv3.Compare(clientv3.CreateRevision(key), "=", revision) }
		enter := clientv3.OpPut(key, randomValue(holderBytes), clientv3.WithLease(leases[worker]))
		youngestFirst := clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortDescend)
		places := clientv3.OpGet(queue, clientv3.WithPrefix(), youngestFirst, clientv3.WithLimit(3))
		taken, err := client.Txn(ctx).If(createdAt(0)).Then(enter, places).Else(clientv3.OpGet(key)).Commit()
		if err != nil {
			return err
		}
		if !taken.Succeeded || len(taken.Responses[1].GetResponseRange().Kvs) != 1 {
			return fmt.Errorf("the lock %s is not free", queue)
		}
		released, err := client.Txn(ctx).If(createdAt(taken.Header.Revision)).Then(clientv3.OpDelete(key)).Commit()
		if err == nil && !released.Succeeded {
			err = fmt.Errorf("the lock %s was lost", queue)
		}
		return err
	})
}

// Each worker has its own objects, so no comparison fails. The time ends when all watchers have all events.
func replace(ctx context.Context, o order) (outcome, error) {
	ctx, fail := context.WithCancelCause(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer fail(nil)
	// A follower that lags would start a watch without a revision too early.
	now, err := client.Get(ctx, objectPrefix)
	if err != nil {
		return outcome{}, err
	}
	from := clientv3.WithRev(now.Header.Revision + 1)
	var events atomic.Int64
	for range watchers {
		watcher, err := newClient()
		if err != nil {
			return outcome{}, err
		}
		answers := watcher.Watch(ctx, objectPrefix, from, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
		<-answers
		running.Go(func() {
			defer watcher.Close()
			for answer := range answers {
				if slices.ContainsFunc(answer.Events, func(event *clientv3.Event) bool { return event.PrevKv == nil }) {
					fail(errors.New("an event has no previous value"))
				}
				events.Add(int64(len(answer.Events)))
			}
			fail(errors.New("a watch has ended"))
		})
	}
	start := time.Now()
	result, err := drive(ctx, o, func(ctx context.Context, worker, _ int64) error {
		key := name(objectPrefix, idOf(rand.Int64N(objects/inFlight)*inFlight+worker))
		found, err := read(ctx, 1, key)
		if err != nil {
			return err
		}
		isUnchanged := clientv3.Compare(clientv3.ModRevision(key), "=", found.Kvs[0].ModRevision)
		answer, err := client.Txn(ctx).If(isUnchanged).Then(clientv3.OpPut(key, randomValue(objectBytes))).Else(clientv3.OpGet(key)).Commit()
		if err == nil && !answer.Succeeded {
			err = fmt.Errorf("%s changed between its read and its replacement", key)
		}
		return err
	})
	for err == nil && ctx.Err() == nil && events.Load() < watchers*result.Calls {
		time.Sleep(time.Millisecond)
	}
	result.Seconds = time.Since(start).Seconds()
	return result, errors.Join(context.Cause(ctx), err)
}
