// The clients of etcd in the benchmarks, on etcd's own Go library.
//
// The arguments are the addresses of the members. Each line on the standard input is "register|look_up|lock CLIENTS SECONDS",
// and the answer is the operations per second. The clients are dealt out to the members, beginning with the first.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

// A member has one connection and one lease, as a node of Quorate has one link and one session.
type member struct {
	client *clientv3.Client
	lease  clientv3.LeaseID
	mutex  *concurrency.Mutex
}

var names int64

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func register(m member) {
	name := fmt.Sprint("name/", atomic.AddInt64(&names, 1))
	reply, err := m.client.Txn(context.Background()).
		If(clientv3.Compare(clientv3.CreateRevision(name), "=", 0)).
		Then(clientv3.OpPut(name, "owner", clientv3.WithLease(m.lease))).
		Commit()
	check(err)
	if !reply.Succeeded {
		log.Fatal(name, " is taken")
	}
}

func lookUp(m member) {
	reply, err := m.client.Get(context.Background(), "name/1")
	check(err)
	if reply.Count != 1 {
		log.Fatal("name/1 is missing")
	}
}

// Waiters with the same lease would hold a Mutex together, so each gets a session of its own.
func waiters(members []member, count int) (all []member) {
	for number := 0; number < count; number++ {
		m := members[number%len(members)]
		session, err := concurrency.NewSession(m.client, concurrency.WithTTL(3600))
		check(err)
		m.mutex = concurrency.NewMutex(session, "lock")
		all = append(all, m)
	}
	return all
}

func lock(m member) {
	check(m.mutex.Lock(context.Background()))
	check(m.mutex.Unlock(context.Background()))
}

func rate(operation func(member), members []member, clients int, seconds float64) float64 {
	var done int64
	var running sync.WaitGroup
	began := time.Now()
	for number := 0; number < clients; number++ {
		running.Add(1)
		go func(m member) {
			defer running.Done()
			for more := true; more; more = time.Since(began).Seconds() < seconds {
				operation(m)
				atomic.AddInt64(&done, 1)
			}
		}(members[number%len(members)])
	}
	running.Wait()
	return float64(done) / time.Since(began).Seconds()
}

func main() {
	var members []member
	for _, address := range os.Args[1:] {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{address}})
		check(err)
		lease, err := client.Grant(context.Background(), 3600)
		check(err)
		members = append(members, member{client, lease.ID, nil})
	}
	register(members[0])
	operations := map[string]func(member){"register": register, "look_up": lookUp, "lock": lock}
	for {
		var name string
		var clients int
		var seconds float64
		if _, err := fmt.Scan(&name, &clients, &seconds); err != nil {
			return
		}
		users := members
		if name == "lock" {
			users = waiters(members, clients)
		}
		fmt.Println(rate(operations[name], users, clients, seconds))
	}
}
