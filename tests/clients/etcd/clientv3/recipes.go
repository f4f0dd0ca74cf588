// The packages concurrency, recipes, leasing and mirror, and the services Lock and Election, with a client at each node.
package main

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/clientv3/leasing"
	"go.etcd.io/etcd/clientv3/mirror"
	recipe "go.etcd.io/etcd/contrib/recipes"
	"go.etcd.io/etcd/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/etcdserver/api/v3lock/v3lockpb"
)

const turns = 10

// The timeout only ends a hung run.
var ctx, _ = context.WithTimeout(context.Background(), 10*time.Minute)

type sessions []*concurrency.Session

func runRecipes(addresses []string) {
	var all sessions
	for _, address := range addresses {
		client := newClient(address)
		all = append(all, must(concurrency.NewSession(client)))
	}
	tests := []func(sessions){
		locksExclude, anEndedSessionFreesItsLock, leadersFollowEachOther, transfersKeepTheSum, queuesDeliverOnce,
		barriersHold, cachedReadsSeeWrites, aMirrorFollows,
	}
	for _, test := range tests {
		test(all)
	}
	fmt.Printf("clientv3: %d recipes pass\n", len(tests))
}

func (all sessions) concurrently(work func(index int, session *concurrency.Session)) {
	var group sync.WaitGroup
	for index, session := range all {
		group.Add(1)
		go func(index int, session *concurrency.Session) {
			defer group.Done()
			work(index, session)
		}(index, session)
	}
	group.Wait()
}

func readNumber(kv clientv3.KV, key string) int {
	return must(strconv.Atoi(string(must(kv.Get(ctx, key)).Kvs[0].Value)))
}

// Increments without a condition lose nothing under a lock. The Lock service and the package exclude each other.
func locksExclude(all sessions) {
	must(all[0].Client().Put(ctx, "count", "0"))
	must(all[0].Client().Put(ctx, "rw-count", "0"))
	all.concurrently(func(_ int, session *concurrency.Session) {
		client := session.Client()
		increment := func(key string) { must(client.Put(ctx, key, strconv.Itoa(readNumber(client, key)+1))) }
		mutex, rw := concurrency.NewMutex(session, "mutex"), recipe.NewRWMutex(session, "rw")
		service := v3lockpb.NewLockClient(client.ActiveConnection())
		for turn := 0; turn < turns; turn++ {
			check(mutex.Lock(ctx))
			increment("count")
			check(mutex.Unlock(ctx))

			held := must(service.Lock(ctx, &v3lockpb.LockRequest{Name: []byte("mutex"), Lease: int64(session.Lease())}))
			increment("count")
			must(service.Unlock(ctx, &v3lockpb.UnlockRequest{Key: held.Key}))

			check(rw.Lock())
			increment("rw-count")
			check(rw.Unlock())

			check(rw.RLock())
			expect(readNumber(client, "rw-count") == readNumber(client, "rw-count"), "a writer passed a reader")
			check(rw.RUnlock())
		}
	})
	counts := [2]int{readNumber(all[0].Client(), "count"), readNumber(all[0].Client(), "rw-count")}
	expect(counts == [2]int{2 * turns * len(all), turns * len(all)}, "increments were lost: %v", counts)
}

func anEndedSessionFreesItsLock(all sessions) {
	began := time.Now()
	holder := must(concurrency.NewSession(all[0].Client(), concurrency.WithTTL(3)))
	check(concurrency.NewMutex(holder, "orphan").Lock(ctx))
	holder.Orphan()
	check(concurrency.NewMutex(all[1], "orphan").Lock(ctx))
	expect(time.Since(began) >= 3*time.Second, "the lease ended early")
}

// The package campaigns first and the Election service second. Observers of both kinds see each value.
func leadersFollowEachOther(all sessions) {
	name := []byte("election")
	first := concurrency.NewElection(all[0], string(name))
	service := v3electionpb.NewElectionClient(all[1].Client().ActiveConnection())
	check(first.Campaign(ctx, "a"))
	observed := concurrency.NewElection(all[2], string(name)).Observe(ctx)
	streamed := must(service.Observe(ctx, &v3electionpb.LeaderRequest{Name: name}))
	leads := func(value string) {
		asked := must(service.Leader(ctx, &v3electionpb.LeaderRequest{Name: name}))
		seen := [3]string{string((<-observed).Kvs[0].Value), string(must(streamed.Recv()).Kv.Value), string(asked.Kv.Value)}
		expect(seen == [3]string{value, value, value}, "%v lead in place of %s", seen, value)
	}
	leads("a")
	won := make(chan *v3electionpb.LeaderKey)
	go func() {
		request := &v3electionpb.CampaignRequest{Name: name, Lease: int64(all[1].Lease()), Value: []byte("c")}
		won <- must(service.Campaign(ctx, request)).Leader
	}()
	check(first.Proclaim(ctx, "b"))
	leads("b")
	check(first.Resign(ctx))
	second := <-won
	leads("c")
	proclamation := &v3electionpb.ProclaimRequest{Leader: second, Value: []byte("d")}
	must(service.Proclaim(ctx, proclamation))
	leads("d")
	must(service.Resign(ctx, &v3electionpb.ResignRequest{Leader: second}))
	_, err := service.Proclaim(ctx, proclamation)
	expect(err != nil, "a former leader has proclaimed")
}

func transfersKeepTheSum(all sessions) {
	const accounts = 4
	account := func(number int) string { return fmt.Sprint("account/", number%accounts) }
	for number := 0; number < accounts; number++ {
		must(all[0].Client().Put(ctx, account(number), "100"))
	}
	levels := []concurrency.Isolation{concurrency.SerializableSnapshot, concurrency.Serializable, concurrency.RepeatableReads}
	all.concurrently(func(index int, session *concurrency.Session) {
		for turn := 0; turn < 3*turns; turn++ {
			transfer := func(stm concurrency.STM) error {
				for key, amount := range map[string]int{account(turn + index): -turn, account(turn + index + 1): turn} {
					stm.Put(key, strconv.Itoa(must(strconv.Atoi(stm.Get(key)))+amount))
				}
				return nil
			}
			must(concurrency.NewSTM(session.Client(), transfer, concurrency.WithIsolation(levels[turn%len(levels)])))
		}
	})
	sum := 0
	for number := 0; number < accounts; number++ {
		sum += readNumber(all[0].Client(), account(number))
	}
	expect(sum == 100*accounts, "the sum is %d", sum)
}

func queuesDeliverOnce(all sessions) {
	var delivered sync.Map
	all.concurrently(func(index int, session *concurrency.Session) {
		queue := recipe.NewQueue(session.Client(), "queue")
		for turn := 0; turn < turns; turn++ {
			check(queue.Enqueue(fmt.Sprint(index, "/", turn)))
		}
		for turn := 0; turn < turns; turn++ {
			item := must(queue.Dequeue())
			_, isRepeated := delivered.LoadOrStore(item, true)
			expect(!isRepeated, "%s came twice", item)
		}
	})
	queue := recipe.NewPriorityQueue(all[0].Client(), "priorities")
	for _, priority := range []uint16{2, 0, 1} {
		check(queue.Enqueue(fmt.Sprint(priority), priority))
	}
	order := must(queue.Dequeue()) + must(queue.Dequeue()) + must(queue.Dequeue())
	expect(order == "012", "the order is %s", order)
}

func barriersHold(all sessions) {
	var arrived, finished atomic.Int32
	check(recipe.NewBarrier(all[0].Client(), "gate").Hold())
	all.concurrently(func(index int, session *concurrency.Session) {
		gate := recipe.NewBarrier(session.Client(), "gate")
		if index == 0 {
			check(gate.Release())
		}
		check(gate.Wait())
		barrier := recipe.NewDoubleBarrier(session, "barrier", len(all))
		arrived.Add(1)
		check(barrier.Enter())
		expect(int(arrived.Load()) == len(all), "a client entered early")
		finished.Add(1)
		check(barrier.Leave())
		expect(int(finished.Load()) == len(all), "a client left early")
	})
}

// The package leasing nests transactions, and compares ranges.
func cachedReadsSeeWrites(all sessions) {
	var kvs [2]clientv3.KV
	for index := range kvs {
		kv, stop, err := leasing.NewKV(all[index].Client(), "leasing/")
		check(err)
		defer stop()
		kvs[index] = kv
	}
	for turn := 0; turn < turns; turn++ {
		must(kvs[turn%2].Txn(ctx).Then(clientv3.OpPut("cached", strconv.Itoa(turn))).Commit())
		expect(readNumber(kvs[1-turn%2], "cached") == turn, "a cached read is stale")
	}
	expect(must(kvs[0].Delete(ctx, "cach", clientv3.WithPrefix())).Deleted == 1, "the range was not deleted")
	expect(len(must(kvs[1].Get(ctx, "cached")).Kvs) == 0, "a cached read is stale")
}

func aMirrorFollows(all sessions) {
	syncer, copied := mirror.NewSyncer(all[0].Client(), "account/", 0), 0
	pages, failures := syncer.SyncBase(ctx)
	for page := range pages {
		copied += len(page.Kvs)
	}
	check(<-failures)
	deleted := must(all[1].Client().Delete(ctx, "account/", clientv3.WithPrefix())).Deleted
	events := (<-syncer.SyncUpdates(ctx)).Events
	expect(copied > 0 && copied == int(deleted) && copied == len(events), "%d keys, %d events", copied, len(events))
}
