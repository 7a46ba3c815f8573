package cluster

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestReadsWriteNoLogEntry(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.put(1, "value")
		time.Sleep(10 * time.Second) // the leader records the directories and the format
		i := c.leader()
		leader := c.node[i]
		c.kill((i + 1) % 3)
		before := leader.raft.LastIndex()
		for range 100 {
			if got, err := get(t.Context(), leader, 1); got != "value" || err != nil {
				t.Fatalf("read %q, %v", got, err)
			}
		}
		if added := leader.raft.LastIndex() - before; added > 0 {
			t.Errorf("100 reads added %d log entries", added)
		}
	})
}

func TestReadsBesideWritesAddNoLogEntry(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		var delay atomic.Int64
		delay.Store(int64(time.Millisecond))
		for i := range c.config {
			c.config[i].disk = func(d disk) disk { return delayedLog{d, &delay} }
		}
		c.startAll()
		c.put(1, "value")
		time.Sleep(10 * time.Second) // the leader records the directories and the format
		leader := c.node[c.leader()]
		before := leader.raft.LastIndex()

		const writers, writes, reads = 4, 40, 20
		var running sync.WaitGroup
		for range writers {
			running.Go(func() {
				for range writes {
					if _, err := leader.Apply(t.Context(), register(2, "other")); err != nil {
						t.Error(err)
					}
				}
			})
		}
		for range reads {
			time.Sleep(time.Millisecond)
			if got, err := get(t.Context(), leader, 1); got != "value" || err != nil {
				t.Errorf("read %q, %v", got, err)
			}
		}
		running.Wait()

		if added := leader.raft.LastIndex() - before - writers*writes; added > 0 {
			t.Errorf("%d reads added %d log entries", reads, added)
		}
	})
}

func TestReadWaitsOnlyForAbandonedCommands(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		var delay atomic.Int64
		for i := range c.config {
			c.config[i].disk = func(d disk) disk { return delayedLog{d, &delay} }
		}
		c.startAll()
		time.Sleep(10 * time.Second) // the leader records the directories and the format
		leader := c.node[c.leader()]
		delay.Store(int64(2 * minCallerTimeout)) // a command takes as long as one write

		for _, test := range []struct {
			name               string
			timeout, readAfter time.Duration
			want               string
		}{
			{"the caller waits", time.Minute, minCallerTimeout / 2, "before"},
			{"the caller has timed out", minCallerTimeout / 4, minCallerTimeout / 2, "after"},
			{"a proxy may hide a timeout", time.Minute, minCallerTimeout, "after"},
		} {
			c.put(1, "before")
			ctx, cancel := context.WithTimeout(t.Context(), test.timeout)
			var caller sync.WaitGroup
			caller.Go(func() { leader.Apply(ctx, register(1, "after")) })

			time.Sleep(test.readAfter)
			if got, err := get(t.Context(), leader, 1); got != test.want || err != nil {
				t.Errorf("%s: read %q, %v, want %q", test.name, got, err, test.want)
			}
			caller.Wait()
			cancel()
		}
	})
}

// A leader that steps down fails its pending commands, but its successor may commit them. A read that has
// waited for such a command therefore must not trust the heartbeats from before.
func TestReadNoticesThatItsLeaderSteppedDown(t *testing.T) {
	for name, transfers := range map[string]int{"it still leads": 0, "it follows": 1, "it leads in a later term": 2} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := startTrio(t)
				c.put(1, "value")
				time.Sleep(10 * time.Second) // the leader records the directories and the format
				first := c.leader()
				leader, follower := c.node[first], c.node[(first+1)%3]

				caller, abandon := context.WithCancel(t.Context())
				abandon()
				completeCommand := leader.pending.add(caller)
				confirmed := make(chan bool, 1)
				go func() { confirmed <- leader.confirm(t.Context()) }()
				synctest.Wait() // the read has the replies to its heartbeats, and waits for the command

				for range transfers {
					leader.raft.LeadershipTransferToServer(raft.ServerID(follower.self.ID), raft.ServerAddress(follower.self.Raft))
					c.until("the transfer", func() bool { return follower.raft.State() == raft.Leader })
					leader, follower = follower, leader
				}
				if len(confirmed) > 0 {
					t.Fatal("the read has ended before the command")
				}

				completeCommand()
				if got, want := <-confirmed, transfers == 0; got != want {
					t.Errorf("confirm = %t, want %t", got, want)
				}
			})
		})
	}
}

// stalledLog is a disk that stores no entries while stalled is set. Its member still votes, and accepts
// heartbeats.
type stalledLog struct {
	disk
	stalled *atomic.Bool
}

func (s stalledLog) StoreLogs(entries []*raft.Log) error {
	for s.stalled.Load() {
		time.Sleep(time.Millisecond)
	}
	return s.disk.StoreLogs(entries)
}

// Heartbeats prove the leadership, but not that the leader has applied its whole log.
func TestReadWaitsForUncommittedEntries(t *testing.T) {
	for name, newLeader := range map[string]bool{"an abandoned command": false, "a new leader": true} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := newTrio(t)
				var stalled [3]atomic.Bool
				for i := range c.config {
					c.config[i].disk = func(d disk) disk { return stalledLog{d, &stalled[i]} }
					defer stalled[i].Store(false)
				}
				c.startAll()
				c.put(1, "before")
				time.Sleep(10 * time.Second) // the leader records the directories and the format
				briefly := func() context.Context {
					ctx, cancel := context.WithTimeout(t.Context(), c.node[0].config.Timeout/2)
					t.Cleanup(cancel)
					return ctx
				}
				first := c.leader()
				reader := first
				if newLeader {
					reader = (first + 1) % 3
				}
				for i := range stalled {
					stalled[i].Store(i != reader)
				}
				n := c.node[reader]
				if newLeader {
					c.node[first].raft.LeadershipTransferToServer(raft.ServerID(n.self.ID), raft.ServerAddress(n.self.Raft))
					c.until("the transfer", func() bool { return n.raft.State() == raft.Leader })
				} else if _, err := n.Apply(briefly(), register(1, "after")); !errors.Is(err, ErrUnknown) {
					t.Fatalf("a command without a quorum: %v", err)
				}
				if value, err := get(briefly(), n, 1); err == nil {
					t.Errorf("the leader answers %q before its log is committed", value)
				}
			})
		})
	}
}
