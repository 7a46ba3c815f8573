package main

import (
	"context"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// An operation is one request or one cycle.
type operation func(context.Context) error

// A load is an operation that several clients repeat, on one system after the other.
type load struct {
	name     string
	clients  int
	writers  int       // further clients, whose writes are not counted
	requests int       // in one operation, if the rate counts requests and the operation has several
	subjects []subject // ratios refer to the first one
}

// A subject is a system with its form of a load's operations.
type subject struct {
	*processes
	name            string
	measured, write operation
}

// manyClients is the number of clients that keep a system busy.
const manyClients = 64

// loads returns all loads. Those that delete their volumes come first, because the writes leave many behind.
func loads(reference *etcd, builds []*nodes) []load {
	var cycles, mixes []subject
	reads := []subject{{&reference.processes, reference.title, reference.read, reference.write}}
	writes := []subject{{&reference.processes, reference.title, reference.write, nil}}
	add := func(name string, r route) {
		mixes = append(mixes, subject{&r.processes, name, r.mixed, nil})
		reads = append(reads, subject{&r.processes, name, r.read, r.write})
		writes = append(writes, subject{&r.processes, name, r.write, nil})
	}
	for _, n := range builds {
		cycles = append(cycles, subject{&n.processes, n.title, n.cycle, nil})
		add(n.title, route{nodes: n})
		if n.secure {
			add("at the address", route{nodes: n, balanced: true})
		}
	}

	return []load{
		{name: "cycle-1", clients: 1, subjects: cycles},
		{name: "cycle-16", clients: 16, subjects: cycles},
		{name: "mixed-1", clients: 1, requests: mixedRequests, subjects: mixes},
		{name: "mixed-64", clients: manyClients, requests: mixedRequests, subjects: mixes},
		{name: "read-1", clients: 1, subjects: reads},
		{name: "read-64", clients: manyClients, subjects: reads},
		{name: "read-beside-4-writers", clients: 1, writers: 4, subjects: reads},
		{name: "write-1", clients: 1, subjects: writes},
		{name: "write-64", clients: manyClients, subjects: writes},
	}
}

// A tally collects the rounds of one subject.
type tally struct {
	rates     []float64 // operations per second, by round
	cpu       []float64 // the servers' microseconds per operation, by round
	latencies []float64 // milliseconds, by operation
}

// compare runs all rounds, and returns a table row for each subject.
func (l load) compare(ctx context.Context, s *settings) (rows [][]string, err error) {
	tallies := make([]tally, len(l.subjects))
	for range s.rounds {
		for i, subject := range l.subjects {
			if err := l.round(ctx, subject, s.length, &tallies[i]); err != nil {
				return nil, fmt.Errorf("%s: %w", subject.name, err)
			}
		}
	}

	for i, t := range tallies {
		rate := quantile(t.rates, 0.5)
		rows = append(rows, []string{
			l.name, l.subjects[i].name,
			fmt.Sprintf("%.0f", rate), fmt.Sprintf("%.2f", rate/quantile(tallies[0].rates, 0.5)),
			fmt.Sprintf("%.2f", quantile(t.latencies, 0.5)), fmt.Sprintf("%.1f", quantile(t.latencies, 0.99)),
			fmt.Sprintf("%.0f", quantile(t.cpu, 0.5)),
		})
	}
	return rows, nil
}

// round runs the load on one subject, and adds the result to t. Any failed operation ends it.
func (l load) round(ctx context.Context, s subject, length time.Duration, t *tally) error {
	cpuBefore, err := s.cpuTime()
	if err != nil {
		return err
	}

	began := time.Now()
	byClient := make([][]float64, l.clients+l.writers)
	var clients errgroup.Group
	for i := range byClient {
		op := s.measured
		if i >= l.clients {
			op = s.write
		}
		clients.Go(func() (err error) {
			byClient[i], err = op.repeat(ctx, began.Add(length))
			return err
		})
	}
	if err := clients.Wait(); err != nil {
		return err
	}
	elapsed := time.Since(began)

	cpuAfter, err := s.awaitIdle(ctx)
	if err != nil {
		return err
	}
	latencies := slices.Concat(byClient[:l.clients]...)
	count := float64(len(latencies) * max(1, l.requests))
	t.latencies = append(t.latencies, latencies...)
	t.rates = append(t.rates, count/elapsed.Seconds())
	t.cpu = append(t.cpu, float64((cpuAfter-cpuBefore).Microseconds())/count)
	return s.checkLeader(ctx)
}

// profile runs one more round on the last subject, whose nodes are n, and saves their CPU profiles.
func (l load) profile(ctx context.Context, s *settings, setup string, n *nodes) error {
	seconds := int(math.Ceil(s.length.Seconds())) * s.rounds
	var running errgroup.Group
	for i := range members {
		role := fmt.Sprint("follower", i)
		if i == n.leader {
			role = "leader"
		}
		path := filepath.Join(s.profiles, setup+"."+l.name+"."+role+".pprof")
		running.Go(func() error { return n.saveProfile(ctx, i, seconds, path) })
	}

	running.Go(func() error {
		return l.round(ctx, l.subjects[len(l.subjects)-1], time.Duration(seconds)*time.Second, new(tally))
	})
	return running.Wait()
}

// repeat runs op at least once and until end. It returns the latencies in milliseconds.
func (op operation) repeat(ctx context.Context, end time.Time) (latencies []float64, err error) {
	for len(latencies) == 0 || time.Now().Before(end) {
		began := time.Now()
		if err := op(ctx); err != nil {
			return nil, err
		}
		latencies = append(latencies, time.Since(began).Seconds()*1000)
	}
	return latencies, nil
}

func quantile(values []float64, q float64) float64 {
	slices.Sort(values)
	return values[int(q*float64(len(values)-1))]
}

// serial numbers the keys, volumes and snapshots that the loads create.
var serial atomic.Int64
