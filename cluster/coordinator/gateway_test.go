package coordinator

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// greet connects to the leader as a new run of a gateway.
func (r *rig) greet() *wire.Conn {
	r.t.Helper()
	conn, err := r.greetAs(uuid.New())
	if err != nil {
		r.t.Fatal(err)
	}
	return conn
}

// greetAs connects to the leader as a run of a gateway.
func (r *rig) greetAs(run uuid.UUID) (*wire.Conn, error) {
	hello := wire.Hello{Role: wire.RoleGateway, Session: "g/" + run.String()}
	conn, err := wire.Dial(r.t.Context(), memnet.Dial, r.control, hello, wire.RejectAll{})
	if err == nil {
		r.t.Cleanup(conn.Close)
	}
	return conn, err
}

// A reader relies on the answer to its heartbeat. So it gets none any more, nor is
// it greeted, from when its time is up until its attachments are ended.
func TestGatewayIsHeardTooLate(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		r.makeVolume(c, "/v", 0)
		run := uuid.New()
		conn, err := r.greetAs(run)
		if err != nil {
			t.Fatal(err)
		}
		var opened wire.Opened
		if err := wire.Ask(t.Context(), conn, wire.KindOpen, wire.Open{Path: "/v", ReadOnly: true}, &opened); err != nil {
			t.Fatal(err)
		}
		sign := wire.Renew{Readers: []uint64{opened.Attachment, 77}}
		var answer wire.Renewed
		if err := wire.Ask(t.Context(), conn, wire.KindRenew, sign, &answer); err != nil || !slices.Equal(answer.Ended, []uint64{77}) {
			t.Errorf("a heartbeat is answered with %+v, %v", answer, err)
		}
		l, err := c.current()
		if err != nil {
			t.Fatal(err)
		}
		gs := l.gateways
		gs.mu.Lock()
		gs.silence(run, wire.ReaderLease+time.Second)
		if gs.lessor.Holds(time.Now(), fsm.Attachment{Session: run, ReadOnly: true}) {
			t.Error("the gateway is not given up")
		}
		gs.mu.Unlock()
		if err := wire.Ask(t.Context(), conn, wire.KindRenew, sign, nil); !errors.Is(err, wire.ErrUnavailable) {
			t.Errorf("a heartbeat that comes too late: %v", err)
		}
		<-conn.Done()
		r.await("the gateway to be greeted again", func() bool {
			conn, err = r.greetAs(run)
			return err == nil
		})
		if err := wire.Ask(t.Context(), conn, wire.KindResume, wire.Resume{Attachment: opened.Attachment}, nil); !errors.Is(err, wire.ErrNotExist) {
			t.Errorf("it resumes what it had: %v", err)
		}
	})
}

// A name that has passed to another volume since the gateway looked gives nothing, and
// does not end any attachment.
func TestOpeningAVolumeThatWasRenamed(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		conn := r.greet()
		ask := func(kind wire.Kind, req wire.Open, resp any) {
			t.Helper()
			if err := wire.Ask(t.Context(), conn, kind, req, resp); err != nil {
				t.Fatal(err)
			}
		}
		attachments := func() (n int) {
			r.node.ReadLocal(func(s *fsm.State) error {
				n = len(s.Attachments())
				return nil
			})
			return n
		}
		r.makeVolume(c, "/log", 0)
		var log, old, next wire.Volume
		ask(wire.KindStat, wire.Open{Path: "/log"}, &log)
		r.do(c, fsm.Rename{User: fsm.Root, Path: "/log", Destination: "/log.1"})
		r.makeVolume(c, "/log", 0)
		open := wire.Open{Path: "/log", Volume: log.ID}
		if err := wire.Ask(t.Context(), conn, wire.KindOpen, open, nil); !errors.Is(err, wire.ErrNotExist) {
			t.Errorf("open what /log was: %v", err)
		}
		if n := attachments(); n != 0 {
			t.Errorf("%d attachments are left without a gateway", n)
		}

		var opened wire.Opened
		ask(wire.KindStat, wire.Open{Path: "/log"}, &next)
		ask(wire.KindOpen, wire.Open{Path: "/log", Volume: next.ID}, &opened)
		if err := wire.Ask(t.Context(), conn, wire.KindOpen, open, nil); !errors.Is(err, wire.ErrNotExist) {
			t.Errorf("open what /log was, while the present one is open: %v", err)
		}
		ask(wire.KindStat, wire.Open{Path: "/log.1"}, &old)
		ask(wire.KindOpen, wire.Open{Path: "/log.1", Volume: old.ID}, nil)
		if err := wire.Ask(t.Context(), conn, wire.KindResume, wire.Resume{Attachment: opened.Attachment}, nil); err != nil || old.ID != log.ID {
			t.Errorf("who has /log open: %v", err)
		}

		// Names of snapshots change hands as well.
		r.makeVolume(c, "/v", 0)
		var monday, another wire.Volume
		for _, found := range []*wire.Volume{&monday, &another} {
			r.do(c, fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: "monday", UUID: uuid.New()})
			ask(wire.KindStat, wire.Open{Path: "/v", Snapshot: "monday"}, found)
			if found == &monday {
				r.do(c, fsm.DeleteSnapshot{User: fsm.Root, Path: "/v", Name: "monday"})
				r.await("the snapshot to be gone", func() bool {
					return wire.Ask(t.Context(), conn, wire.KindStat, wire.Open{Path: "/v", Snapshot: "monday"}, nil) != nil
				})
			}
		}
		first := wire.Open{Path: "/v", Snapshot: "monday", ReadOnly: true, Volume: monday.ID, UUID: monday.UUID}
		if err := wire.Ask(t.Context(), conn, wire.KindOpen, first, nil); !errors.Is(err, wire.ErrNotExist) {
			t.Errorf("open the first monday: %v", err)
		}
		first.UUID = another.UUID
		ask(wire.KindOpen, first, nil)
	})
}

// Gateways can list all exports, or those of one user.
func TestListExports(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		var all, anns []string
		r.do(c, fsm.CreateDir{User: fsm.Root, Path: "/shared"})
		for i := range listBatchSize + 1 { // more of others than are looked at together
			path := fmt.Sprintf("/a%04d", i)
			r.do(c, fsm.CreateVolume{User: "bob", Path: path, Size: 1 << 30})
			all = append(all, path)
		}
		for user, path := range map[string]string{"ann": "/v", "bob": "/w"} {
			r.do(c, fsm.CreateVolume{User: user, Path: path, Size: 1 << 30},
				fsm.CreateSnapshot{User: user, Path: path, Name: "s", UUID: uuid.New()})
		}
		anns = []string{"/v", "/v@s"}
		all = append(all, "/v", "/v@s", "/w", "/w@s")
		conn := r.greet()
		for _, tt := range []struct {
			kind wire.Kind
			req  any
			want []string
		}{
			{wire.KindList, struct{}{}, all},
			{wire.KindOwn, wire.Own{User: "ann"}, anns},
			{wire.KindOwn, wire.Own{User: "eve"}, nil},
		} {
			var names []string
			if err := wire.Ask(t.Context(), conn, tt.kind, tt.req, &names); err != nil || !slices.Equal(names, tt.want) {
				t.Errorf("%+v is answered with %d names, %v", tt.req, len(names), err)
			}
		}
	})
}

// A client that has lost a volume gets it back when nothing that it sent before can be
// written any more, and only if no other client had it.
func TestAttachingAgain(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		id := r.makeVolume(c, "/v", 0)
		conn := r.greet()
		open := func(line uint64) (opened wire.Opened, err error) {
			err = wire.Ask(t.Context(), conn, wire.KindOpen, wire.Open{Path: "/v", Volume: id, Line: line}, &opened)
			return opened, err
		}
		fenced := func(attachment uint64) bool {
			r.pool.mu.Lock()
			defer r.pool.mu.Unlock()
			return slices.ContainsFunc(r.pool.ops, func(op chunk.Op) bool {
				return op.Kind == chunk.OpFence && op.Token.Attachment == attachment
			})
		}
		first, err := open(0)
		if err != nil {
			t.Fatal(err)
		}
		for lost := first; lost.Attachment < first.Attachment+3; {
			again, err := open(first.Attachment)
			if err != nil || again.Line != first.Attachment || again.Attachment == lost.Attachment || !fenced(lost.Attachment) {
				t.Fatalf("after attachment %d, which is fenced: %t, there is %+v, %v", lost.Attachment, fenced(lost.Attachment), again, err)
			}
			lost = again
		}
		if _, err := open(0); err != nil {
			t.Fatal(err)
		}
		if _, err := open(first.Attachment); !errors.Is(err, wire.ErrChanged) {
			t.Errorf("after another client: %v", err)
		}
	})
}

// A volume may have as many disks as it can without a gateway being in the way.
func TestMostDisksOfAVolume(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		c, _ := r.lead()
		r.makeVolume(c, "/v", 0)
		reserve := func(i int) error {
			_, err := c.Do(t.Context(), fsm.Reserve{User: fsm.Root, Path: "/v", ReadOnly: true, Machine: "m", Device: fmt.Sprint(i), UUID: uuid.New()})
			return err
		}
		var reserving errgroup.Group
		most := 1024
		for i := range most {
			reserving.Go(func() error { return reserve(i) })
		}
		if err := reserving.Wait(); err != nil {
			t.Fatal(err)
		}
		if err := reserve(most); !refused(err, fsm.Occupied) {
			t.Errorf("one more: %v", err)
		}
	})
}

func TestMapOmitsKnownCopysets(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		_, depose := r.lead()
		fetch := func(known wire.Map) (m wire.Map) {
			if err := wire.Ask(t.Context(), r.greet(), wire.KindMap, wire.KnownMap{Version: known.Version}, &m); err != nil {
				t.Fatal(err)
			}
			return m
		}
		reconfigure := func() wire.Map {
			before := fetch(wire.Map{})
			next := before.Copysets[0]
			next.Epoch++
			if _, err := r.node.Apply(t.Context(), fsm.Reconfigure{Pool: fsm.DefaultPool, Copysets: []chunk.Copyset{next}}); err != nil {
				t.Fatal(err)
			}
			return fetch(before)
		}
		reconfigure() // the pool may be from a format without placement versions

		current := reconfigure()
		if len(current.Copysets) == 0 {
			t.Error("the leader omits copysets that have changed")
		}
		if m := fetch(current); len(m.Copysets) > 0 || len(m.Peers) == 0 {
			t.Errorf("an unchanged map has %d copysets and %d peers", len(m.Copysets), len(m.Peers))
		}

		depose()
		r.lead()
		if len(fetch(current).Copysets) == 0 {
			t.Error("the next leader trusts its predecessor's version")
		}
	})
}
