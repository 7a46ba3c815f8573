package coordinator

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// obstructedDeletion opens a new volume /v, and begins to delete it. It returns while that deletion waits.
func obstructedDeletion(r *rig, c *Coordinator) (attachment uint64, result <-chan error) {
	r.makeVolume(c, "/v", 1)
	attachment = r.gateway("g").write(r.t, "/v")

	done := make(chan error, 1)
	go func() {
		_, err := c.Do(r.t.Context(), fsm.Delete{User: fsm.Root, Path: "/v"})
		done <- err
	}()
	time.Sleep(timebudget.Disconnect/2 + time.Microsecond) // between two of its checks
	return attachment, done
}

func TestDeletionWaitsForDisconnect(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		attachment, result := obstructedDeletion(r, c)

		r.do(c, fsm.Detach{Attachment: attachment})
		detached := time.Now()
		if err := <-result; err != nil {
			t.Error(err)
		}
		if waited := time.Since(detached); waited > timebudget.Disconnect/10 {
			t.Errorf("the deletion waited for %v after the disconnect", waited)
		}
	})
}

func TestLastingObstacleRefusesDeletion(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		_, result := obstructedDeletion(r, c)

		start := time.Now()
		if refusal, ok := errors.AsType[*fsm.Error](<-result); !ok || refusal.Kind != fsm.Occupied {
			t.Errorf("the deletion of an open volume returned %v", refusal)
		}
		if waited := time.Since(start); waited > timebudget.Disconnect {
			t.Errorf("the refusal took another %v", waited)
		}
	})
}

func TestWaitingDeletionSparesNextVolume(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		attachment, result := obstructedDeletion(r, c)

		r.do(c, fsm.Detach{Attachment: attachment}, fsm.Rename{User: fsm.Root, Path: "/v", Destination: "/old"})
		r.makeVolume(c, "/v", 1)
		if err := <-result; err != nil {
			t.Errorf("the deletion returned %v, although its path was vacant meanwhile", err)
		}

		for _, path := range []string{"/v", "/old"} {
			if _, err := c.Do(t.Context(), fsm.Rename{User: fsm.Root, Path: path, Destination: path}); err != nil {
				t.Errorf("%s is gone: %v", path, err)
			}
		}
	})
}

// request executes a command within the deadline of an API request. It returns the error and the time that it took.
func request(t *testing.T, c *Coordinator, command fsm.Command) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(t.Context(), timebudget.Request)
	defer cancel()

	began := time.Now()
	_, err := c.Do(ctx, command)
	return time.Since(began), err
}

// hadNoTime reports whether err tells the client to retry, and is no refusal.
func hadNoTime(err error) bool {
	_, isRefusal := errors.AsType[*fsm.Error](err)
	_, waited := errors.AsType[*timebudget.WaitError](err)
	return !isRefusal && (waited || errors.Is(err, cluster.ErrBusy))
}

// holdOperations makes the drives hold all operations, as they do while a member of their copysets is silent.
func (r *rig) holdOperations() (release func()) {
	released := make(chan struct{})
	r.pool.onSubmit(func(ctx context.Context, _ chunk.Op) error {
		select {
		case <-released:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	release = sync.OnceFunc(func() { close(released) })
	r.t.Cleanup(release)
	return release
}

// withSnapshot creates the volume /v with the snapshot s.
func (r *rig) withSnapshot(c *Coordinator) {
	r.makeVolume(c, "/v", 4)
	r.do(c, fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: "s", UUID: uuid.New()})
}

// The duties start purges only every wakePeriod on a busy leader. A request that waits for a purge starts it itself.
func TestWaitingDeletionStartsItsPurge(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		for range 5 {
			r.withSnapshot(c)
			r.do(c, fsm.DeleteSnapshot{User: fsm.Root, Path: "/v", Name: "s"})
			if took, err := request(t, c, fsm.Delete{User: fsm.Root, Path: "/v"}); err != nil || took >= wakePeriod/2 {
				t.Errorf("the deletion has ended with %v after %v", err, took)
			}
		}
	})
}

func TestCommandsWaitForALatePurge(t *testing.T) {
	const late = 4 * time.Second
	for name, next := range map[string]fsm.Command{
		"deletion": fsm.Delete{User: fsm.Root, Path: "/v"},
		"snapshot": fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: "s", UUID: uuid.New()},
		"group":    fsm.CreateSnapshots{User: fsm.Root, Group: uuid.New(), Members: []fsm.Member{{Path: "/v", Name: "s", UUID: uuid.New()}}},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				r := newRig(t)
				c, _ := r.lead()
				r.withSnapshot(c)
				release := r.holdOperations()
				r.do(c, fsm.DeleteSnapshot{User: fsm.Root, Path: "/v", Name: "s"})

				// The first request outlasts no purge, and must not use up its key.
				keyed := fsm.Once{RequestKey: fsm.RequestKey{User: fsm.Root, Key: "k"}, Command: next}
				if took, err := request(t, c, keyed); !hadNoTime(err) || took != timebudget.Request-timebudget.CommitTime {
					t.Errorf("while the purge is blocked: %v after %v", err, took)
				}

				time.AfterFunc(late, release)
				if took, err := request(t, c, keyed); err != nil || took < late {
					t.Errorf("with a late purge: %v after %v", err, took)
				}
			})
		})
	}
}

func TestCommandsWaitForADeadGateway(t *testing.T) {
	snapshots := fsm.CreateSnapshots{User: fsm.Root, Group: uuid.New(), Members: []fsm.Member{{Path: "/v", Name: "t", UUID: uuid.New()}}}
	for name, next := range map[string]fsm.Command{
		"deletion":         fsm.Delete{User: fsm.Root, Path: "/v", Deferred: true},
		"rollback":         fsm.Recover{User: fsm.Root, Path: "/v", Name: "s", UUID: uuid.New()},
		"group's rollback": fsm.RecoverGroup{User: fsm.Root, Path: "/v", Name: "s", UUID: uuid.New()},
		"snapshot":         fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: "t", UUID: uuid.New()},
		"group's snapshot": snapshots,
		"conversion":       fsm.ConvertToImages{User: fsm.Root, Path: "/v", UUID: uuid.New()},
		"reservation":      fsm.Reserve{User: fsm.Root, Path: "/v", UUID: uuid.New(), Machine: "m", Device: "d"},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				r := newRig(t)
				c, _ := r.lead()
				r.makeVolume(c, "/v", 4)
				if _, grouped := next.(fsm.RecoverGroup); grouped {
					r.do(c, fsm.GroupVolume{User: fsm.Root, Path: "/v", Group: "g"})
				}
				r.do(c, fsm.CreateSnapshots{User: fsm.Root, Group: uuid.New(), Members: []fsm.Member{{Path: "/v", Name: "s", UUID: uuid.New()}}})

				// Its machine loses power, so its connection stays open.
				silent := r.greet()
				if err := wire.Ask(t.Context(), silent, wire.KindOpen, wire.Open{Path: "/v"}, nil); err != nil {
					t.Fatal(err)
				}
				switch next.(type) {
				case fsm.CreateSnapshots, fsm.Reserve: // the fake would refuse the former, and the latter waits for no live gateway
					silent.Close()
					synctest.Wait()
				}

				if took, err := request(t, c, next); err != nil || took < timebudget.WriterLease {
					t.Errorf("%v after %v", err, took)
				}
			})
		})
	}
}

// A gateway may attach a volume for a client that has given up, and then releases it at once. Some of these
// attachments enter the log between the leader's check and its command.
func TestCommandWaitsForAnAttachmentThatOvertakesIt(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		r.makeVolume(c, "/v", 0)
		r.do(c, fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: "s", UUID: uuid.New()})

		for round := range 20 {
			rollback := fsm.Once{
				RequestKey: fsm.RequestKey{User: fsm.Root, Key: fmt.Sprint(round)},
				Command:    fsm.Recover{User: fsm.Root, Path: "/v", Name: "s", UUID: uuid.New()},
			}
			result := make(chan error, 1)
			go func() {
				_, err := request(t, c, rollback)
				result <- err
			}()

			grant := r.do(c, fsm.Attach{Path: "/v", Gateway: "g", Session: uuid.Max}).(fsm.Grant)
			time.Sleep(timebudget.Disconnect / 10)
			r.do(c, fsm.Detach{Attachment: grant.Attachment.ID})
			if err := <-result; err != nil {
				t.Fatalf("round %d: %v", round, err)
			}
		}
	})
}

// A client that stays attached gets a keyed command refused, and the receipt makes that final.
func TestLastingObstacleDecidesAKeyedCommand(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		r.makeVolume(c, "/v", 0)
		r.gateway("g").write(t, "/v")

		deletion := fsm.Once{RequestKey: fsm.RequestKey{User: fsm.Root, Key: "k"}, Command: fsm.Delete{User: fsm.Root, Path: "/v"}}
		if took, err := request(t, c, deletion); !refused(err, fsm.Occupied) || took != timebudget.Disconnect {
			t.Errorf("%v after %v", err, took)
		}
		if _, err := request(t, c, deletion); !refused(err, fsm.Exists) {
			t.Errorf("the repeat finds no receipt: %v", err)
		}
	})
}

// A gateway releases a volume only after its last writes, and those wait for a drive that has failed.
func TestWriterIsNotKnownAttachedDuringAFailover(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		r.makeVolume(c, "/v", 1)
		attachment := r.gateway("g").write(t, "/v")

		l, _ := c.current()
		l.chunkservers.mu.Lock()
		l.chunkservers.chunkserver(1).heard = time.Time{}
		l.chunkservers.mu.Unlock()

		time.AfterFunc(2*timebudget.Disconnect, func() { r.do(c, fsm.Detach{Attachment: attachment}) })
		if _, err := request(t, c, fsm.Delete{User: fsm.Root, Path: "/v"}); err != nil {
			t.Error(err)
		}
	})
}

// The next leader can repeat a request only if it ends with ErrNotLeader.
func TestWaitsEndWithTheTerm(t *testing.T) {
	for name, next := range map[string]fsm.Command{
		"obstacle": fsm.Delete{User: fsm.Root, Path: "/v"},
		"cut":      fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: "t", UUID: uuid.New()},
		"group":    fsm.CreateSnapshots{User: fsm.Root, Group: uuid.New(), Members: []fsm.Member{{Path: "/v", Name: "t", UUID: uuid.New()}}},
		"fence":    fsm.Reserve{User: fsm.Root, Path: "/v", UUID: uuid.New(), Machine: "m", Device: "d"},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				r := newRig(t)
				c, _ := r.lead()
				r.makeVolume(c, "/v", 1)
				dead := r.gateway("g")
				dead.write(t, "/v")
				dead.conn.Close()
				synctest.Wait()

				time.AfterFunc(time.Second, r.node.Yield)
				if _, err := request(t, c, next); !errors.Is(err, cluster.ErrNotLeader) {
					t.Error(err)
				}
			})
		})
	}
}

func TestLongWaitsShareOneBound(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		r.withSnapshot(c)
		slow, healthy := r.gateway("slow"), r.gateway("healthy")
		for path, g := range map[string]*fakeGateway{"/slow": slow, "/healthy": healthy} {
			r.makeVolume(c, path, 0)
			g.write(t, path)
		}
		goOn, release := slow.stand(), r.holdOperations()
		defer goOn()
		r.do(c, fsm.DeleteSnapshot{User: fsm.Root, Path: "/v", Name: "s"})

		const each, surplus = timebudget.MaxLongWaits/2 + 10, 20
		results := make(chan error, 2*each)
		for i := range each {
			snapshot := fsm.CreateSnapshot{User: fsm.Root, Path: "/slow", Name: fmt.Sprint("s", i), UUID: uuid.New()}
			for _, command := range []fsm.Command{snapshot, fsm.Delete{User: fsm.Root, Path: "/v"}} {
				go func() {
					_, err := request(t, c, command)
					results <- err
				}()
			}
		}

		began := time.Now()
		for range surplus {
			if err := <-results; !hadNoTime(err) || time.Since(began) != timebudget.LongWait {
				t.Errorf("a request beyond the bound got %v after %v", err, time.Since(began))
			}
		}
		if took, err := request(t, c, fsm.Delete{User: fsm.Root, Path: "/v"}); !hadNoTime(err) || took != 0 {
			t.Errorf("a further request got %v after %v", err, took)
		}
		r.do(c, fsm.CreateSnapshot{User: fsm.Root, Path: "/healthy", Name: "s", UUID: uuid.New()})

		goOn()
		release()
		for range timebudget.MaxLongWaits {
			if err := <-results; err != nil {
				t.Errorf("a request within the bound: %v", err)
			}
		}
		l, _ := c.current()
		if l.waits.long != 0 || len(l.waits.queues) != 0 {
			t.Errorf("%d long waits and %d queues remain", l.waits.long, len(l.waits.queues))
		}
	})
}

func TestOutdatedCopyDisturbsNoClient(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		live, dead := r.gateway("live"), r.gateway("dead")
		for path, g := range map[string]*fakeGateway{"/live": live, "/dead": dead} {
			r.makeVolume(c, path, 0)
			g.write(t, path)
		}
		dead.conn.Close()

		key := fsm.RequestKey{User: fsm.Root, Key: "k"}
		r.do(c, fsm.Once{RequestKey: key, Command: fsm.RecordEvents{}}, fsm.Tick{Clock: math.MaxInt64})
		for _, command := range []fsm.Command{
			fsm.CreateSnapshot{User: fsm.Root, Path: "/live", Name: "s", UUID: uuid.New()},
			fsm.CreateSnapshots{User: fsm.Root, Group: uuid.New(), Members: []fsm.Member{{Path: "/live", Name: "s", UUID: uuid.New()}}},
			fsm.Reserve{User: fsm.Root, Path: "/dead", UUID: uuid.New(), Machine: "m", Device: "d"},
			fsm.Delete{User: fsm.Root, Path: "/dead"},
		} {
			took, err := request(t, c, fsm.Once{RequestKey: key, Command: command, Birth: 1})
			if !refused(err, fsm.Outdated) || took != 0 || live.hasCut() != 0 {
				t.Errorf("%T: %v after %v", command, err, took)
			}
		}
	})
}

// After a restore of the metadata, each volume has a writer whose gateway is gone, as they have here.
func TestRequestsOvertakeOtherFences(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const volumes, fenceTime = 200, 4 * time.Second // the queue then takes longer than a request may
		r := newRig(t)
		c, _ := r.lead()
		r.pool.onSubmit(func(ctx context.Context, op chunk.Op) error {
			if op.Kind != chunk.OpFence {
				return nil
			}
			return sleep.For(ctx, fenceTime)
		})
		for i := range volumes {
			path := fmt.Sprint("/v", i)
			r.do(c, fsm.CreateVolume{User: fsm.Root, Path: path, Size: 1 << 30})
		}
		for i := range volumes {
			r.do(c, fsm.Attach{Path: fmt.Sprint("/v", i), Gateway: "gone", Session: uuid.Max})
		}

		last, other := fmt.Sprint("/v", volumes-1), fmt.Sprint("/v", volumes-2)
		for _, command := range []fsm.Command{
			fsm.Delete{User: fsm.Root, Path: last},
			fsm.CreateSnapshot{User: fsm.Root, Path: other, Name: "s", UUID: uuid.New()},
		} {
			if took, err := request(t, c, command); err != nil {
				t.Errorf("%T: %v after %v", command, err, took)
			}
		}
	})
}
