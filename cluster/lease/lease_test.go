package lease

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/awake"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

var (
	firstSeed = testseed.Flag("seed", "the first seed of the random tests")
	seeds     = flag.Uint64("seeds", 50, "how many seeds the random tests try")
)

// leader is what package coordinator does around a Lessor: it executes tasks instantly.
type leader struct {
	*Lessor
	t        *testing.T
	metadata *fsm.Trial
	now      time.Time
	copysets int
	waits    map[chunk.CopysetID]bool            // those that refuse for the time being
	deaf     map[uuid.UUID]bool                  // gateways that don't answer
	fences   map[uint64]map[chunk.CopysetID]bool // that were carried out, by attachment
	order    []string                            // what was done
	under    []*Errand
	reopened map[uint64]bool // attachments whose gateway has asked for the same again
}

func newLeader(t *testing.T) *leader {
	t.Helper()
	l := &leader{
		Lessor: New(), t: t, metadata: fsm.NewTrial(), now: time.Unix(1e9, 0), copysets: 64,
		waits: make(map[chunk.CopysetID]bool), deaf: make(map[uuid.UUID]bool), fences: make(map[uint64]map[chunk.CopysetID]bool), reopened: make(map[uint64]bool),
	}
	l.apply(fsm.Upgrade{Format: fsm.Format})
	return l
}

func (l *leader) apply(command fsm.Command) any {
	l.t.Helper()
	value, err := l.metadata.Apply(command)
	if err != nil {
		l.t.Fatalf("%+v: %v", command, err)
	}
	return value
}

// gateway is a new run of a gateway that greets.
func (l *leader) gateway(name string) Gateway {
	l.t.Helper()
	g := Gateway{name, uuid.New()}
	if !l.Greet(l.now, g) {
		l.t.Fatalf("%s is not greeted", name)
	}
	return g
}

// volume makes a volume of so many GiB.
func (l *leader) volume(path string, size uint64) fsm.Volume {
	l.t.Helper()
	return l.apply(fsm.CreateVolume{User: fsm.Root, Path: path, Size: size << 30}).(fsm.Volume)
}

// attach gives a gateway a volume, or PATH@NAME.
func (l *leader) attach(g Gateway, attach fsm.Attach) fsm.Attachment {
	l.t.Helper()
	attach.Gateway, attach.Session = g.Name, g.Run
	return l.apply(attach).(fsm.Grant).Attachment
}

// pass lets time pass, while some gateways send heartbeats.
func (l *leader) pass(d time.Duration, alive ...Gateway) {
	for end := l.now.Add(d); l.now.Before(end); {
		l.now = l.now.Add(min(awake.Beat, end.Sub(l.now)))
		l.Stir(l.now)
		for _, g := range alive {
			l.Hear(l.now, g.Run)
		}
	}
}

// review has everything be done that can be.
func (l *leader) review() {
	l.t.Helper()
	for from, begun := uint64(0), false; !begun || from != 0; begun = true {
		var tasks []*Errand
		tasks, from = l.Review(l.now, l.metadata.State(), l.copysets, from)
		l.under = append(l.under, tasks...)
	}
	l.carryOut()
}

// carryOut does what is in flight, and what follows from it. What would have to wait is still under
// way then.
func (l *leader) carryOut() {
	l.t.Helper()
	for i := 0; i < len(l.under); {
		e := l.under[i]
		if l.waits[e.Copyset] && e.Step == Fence || l.deaf[e.Attachment().Session] && e.Step == Revoke {
			i++
			continue
		}
		l.under = append(slices.Delete(l.under, i, i+1), l.done(e)...)
	}
}

// done carries out an errand.
func (l *leader) done(e *Errand) []*Errand {
	l.t.Helper()
	a := e.Attachment()
	switch e.Step {
	case Revoke:
		l.order = append(l.order, fmt.Sprint("revoke ", a.ID))
	case Fence:
		if op := e.Op(); op.Kind != chunk.OpFence || op.Ref.Volume != a.Volume || op.Token.Compare(chunk.Token{Attachment: a.ID, Seq: chunk.MaxSeq}) < 0 {
			l.t.Errorf("attachment %d is fenced by %+v", a.ID, op)
		}
		if l.fences[a.ID] == nil {
			l.fences[a.ID] = make(map[chunk.CopysetID]bool)
			l.order = append(l.order, fmt.Sprint("fence ", a.ID))
		}
		if l.fences[a.ID][e.Copyset] {
			l.t.Errorf("copyset %d is asked twice to refuse attachment %d", e.Copyset, a.ID)
		}
		l.fences[a.ID][e.Copyset] = true
	case Detach:
		l.order = append(l.order, fmt.Sprint("detach ", a.ID))
		if volume, err := l.metadata.State().VolumeByID(a.Volume); !a.ReadOnly && err == nil {
			for i := range volume.Layout.Chunks(volume.Size) {
				if at := chunk.Locate(volume.Root, i, l.copysets); !l.fences[a.ID][at] {
					l.t.Errorf("attachment %d ends, and copyset %d takes its writes", a.ID, at)
				}
			}
		}
		l.apply(fsm.Detach{Attachment: a.ID})
	}
	return l.Done(e, nil)
}

// attached reports whether the state knows an attachment.
func (l *leader) attached(a fsm.Attachment) bool {
	_, err := l.metadata.State().Grant(a.ID)
	return err == nil
}

// How long a gateway that is silent keeps what it has depends on whether its requests can be
// refused.
func TestSilentGateway(t *testing.T) {
	t.Parallel()
	for _, readOnly := range []bool{false, true} {
		t.Run(fmt.Sprintf("readers %v", readOnly), func(t *testing.T) {
			t.Parallel()
			l := newLeader(t)
			l.volume("/v", 1)
			g := l.gateway("g")
			a := l.attach(g, fsm.Attach{Path: "/v", ReadOnly: readOnly})
			keeps := Writer
			if readOnly {
				keeps = wire.ReaderLease
			}
			l.pass(time.Hour, g)
			for silent := time.Duration(0); silent <= keeps+time.Second; silent += time.Second {
				l.review()
				if holds, want := l.Holds(l.now, a), silent <= silenceTimeout; holds != want {
					t.Errorf("after %v it can be asked: %v", silent, holds)
				}
				if attached, want := l.attached(a), silent <= keeps; attached != want {
					t.Errorf("after %v it is attached: %v", silent, attached)
				}
				if overdue := l.Overdue(l.now); slices.Contains(overdue, g.Run) != (silent == Writer+time.Second) {
					t.Errorf("after %v those are to be hung up on: %v", silent, overdue)
				} else if len(overdue) > 0 {
					l.Close(g.Run) // its time doesn't start over
				}
				l.pass(time.Second)
			}
		})
	}
}

// A leader that is paused, or has just started, receives no heartbeats.
func TestSilenceOfTheLeaderItself(t *testing.T) {
	t.Parallel()
	l := newLeader(t)
	l.volume("/v", 1)
	g := l.gateway("g")
	a, unheard := l.attach(g, fsm.Attach{Path: "/v"}), Gateway{"h", uuid.New()}
	l.volume("/w", 1)
	b := l.attach(unheard, fsm.Attach{Path: "/w"})
	for range 3 {
		l.now = l.now.Add(time.Minute)
		l.pass(Writer)
		l.review()
		if !l.attached(a) || !l.attached(b) {
			t.Fatal("an attachment has ended because the leader was paused")
		}
	}
	l.pass(time.Second)
	l.review()
	if l.attached(a) || l.attached(b) {
		t.Error("an attachment goes on without a heartbeat")
	}
}

// A leader that was paused may hear of an earlier run of a gateway after the
// present one. That does not cost the present one its volumes. The next run, when the
// present one has ended, gets them at once.
func TestAnotherRunOfAGateway(t *testing.T) {
	t.Parallel()
	l := newLeader(t)
	v := l.volume("/v", 1)
	present := l.gateway("g")
	a := l.attach(present, fsm.Attach{Path: "/v"})
	late := l.gateway("g")
	l.review()
	l.Close(late.Run)
	l.review()
	if !l.attached(a) {
		t.Error("the present run has lost its volume to an earlier one")
	}
	next := l.gateway("g")
	l.review()
	if !l.attached(a) {
		t.Error("two runs are connected, and one has lost its volume")
	}
	l.Close(present.Run)
	tasks, soon := l.Vacate(l.now, l.metadata.State(), l.copysets, v.ID, next)
	l.under = tasks
	if !soon {
		t.Error("the next run need not wait")
	}
	l.carryOut()
	if l.attached(a) {
		t.Error("the next run doesn't get the volume")
	}
	l.attach(next, fsm.Attach{Path: "/v", ReadOnly: true})
	l.Close(next.Run)
	l.gateway("g")
	l.review()
	if len(l.metadata.State().Holders(v.ID)) == 0 {
		t.Error("a reader that cannot be fenced has no lease")
	}
}

// A reader relies on the answer to its heartbeat. So its gateway is not listened to from when
// its time is up until all that it had has ended.
func TestGatewayIsHeardTooLate(t *testing.T) {
	t.Parallel()
	l := newLeader(t)
	l.volume("/read", 1)
	l.volume("/written", 1)
	g := l.gateway("g")
	reads, writes := l.attach(g, fsm.Attach{Path: "/read", ReadOnly: true}), l.attach(g, fsm.Attach{Path: "/written"})
	for at := range chunk.CopysetID(64) {
		l.waits[at] = true
	}
	l.pass(wire.ReaderLease + time.Second)
	l.review()
	for range 3 {
		l.review()
		if l.Hear(l.now, g.Run) || l.Greet(l.now, g) {
			t.Fatalf("it is listened to, while it has the attachments %v", l.metadata.State().Attachments())
		}
	}
	l.Close(g.Run)
	if l.attached(reads) || !l.attached(writes) {
		t.Error("the reader waits for the copysets, or the writer doesn't")
	}
	clear(l.waits)
	l.carryOut()
	l.review()
	if !l.Greet(l.now, g) || l.attached(writes) {
		t.Error("it has nothing any more, and is not listened to")
	}
}

// What a gateway that lives has to give up it is asked for first. A disk's volume is fenced
// even so.
func TestRevocation(t *testing.T) {
	t.Parallel()
	l := newLeader(t)
	l.volume("/v", 1)
	g, deaf := l.gateway("g"), l.gateway("deaf")
	l.deaf[deaf.Run] = true
	var readers []fsm.Attachment
	for i, g := range []Gateway{g, deaf} {
		name := fmt.Sprint("s", i)
		l.apply(fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: name, UUID: uuid.New()})
		readers = append(readers, l.attach(g, fsm.Attach{Path: "/v", Snapshot: name, ReadOnly: true}))
		l.apply(fsm.DeleteSnapshot{User: fsm.Root, Path: "/v", Name: name})
	}
	disk := l.apply(fsm.Reserve{User: fsm.Root, Path: "/v", Machine: "m", Device: "1", UUID: uuid.New()}).(fsm.Reservation)
	writer := l.apply(fsm.Claim{Reservation: disk.UUID, Gateway: g.Name, Session: g.Run}).(fsm.Grant).Attachment
	l.review()
	if !l.attached(writer) {
		t.Error("a disk has lost its volume")
	}
	l.apply(fsm.Unreserve{User: fsm.Root, UUID: disk.UUID})
	l.review()
	if l.attached(writer) || l.attached(readers[0]) || !l.attached(readers[1]) {
		t.Errorf("still attached are %v", l.metadata.State().Attachments())
	}
	want := []string{"revoke 1", "detach 1", "revoke 3", "fence 3", "detach 3"}
	if !slices.Equal(l.order, want) {
		t.Errorf("it went %q, want %q", l.order, want)
	}
	// It fails, and is tried again until the gateway's time is up.
	for range 3 {
		if l.under = l.Done(l.under[0], errors.New("no answer")); len(l.under) > 0 {
			t.Error("it is tried again at once")
		}
		l.review()
		if len(l.under) != 1 || !l.attached(readers[1]) {
			t.Error("it is not tried again")
		}
	}
	l.Done(l.under[0], errors.New("it is gone"))
	l.under = nil
	l.pass(wire.ReaderLease+time.Second, g)
	l.review()
	if l.attached(readers[1]) {
		t.Error("a gateway that is gone still has a reader")
	}
}

// What a gateway doesn't know of ends, though it lives.
func TestAttachmentThatNobodyKnowsOf(t *testing.T) {
	t.Parallel()
	l := newLeader(t)
	l.volume("/v", 1)
	g := l.gateway("g")
	a := l.attach(g, fsm.Attach{Path: "/v"})
	l.Disown(a.ID)
	l.review()
	if l.attached(a) {
		t.Error("it goes on")
	}
	if len(l.orphans)+len(l.endings)+len(l.queues)+len(l.failed) > 0 {
		t.Errorf("something is remembered of what has ended: %+v", l.Lessor)
	}
}

// A state that was revived may not know who wrote a volume last, nor how large it was.
func TestFenceOfARevivedState(t *testing.T) {
	t.Parallel()
	l := newLeader(t)
	v := l.volume("/v", 1)
	a := l.attach(l.gateway("g"), fsm.Attach{Path: "/v"})
	few := reach(l.metadata.State(), a, l.copysets)
	if len(few) == l.copysets {
		t.Error("a small volume can be written to everywhere")
	}
	one := fsm.RegisterChunkserver{Store: uuid.New(), Address: "1", Incarnation: 1}
	member := chunk.Member{Chunkserver: l.apply(one).(fsm.Chunkserver).ID, State: chunk.InSync}
	l.apply(fsm.CreatePool{Name: fsm.DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{member}}}})
	revival := uint64(l.now.UnixMicro())
	l.apply(fsm.Revive{Time: revival, Chunkservers: 3})
	for _, a := range l.metadata.State().Holders(v.ID) {
		e := fencing(l.metadata.State(), a, l.copysets)
		if all := len(e.steps[0]); all != l.copysets || e.fence.Token.Attachment < revival {
			t.Errorf("%d copysets are to refuse %+v", all, e.fence.Token)
		}
	}
}

// A gateway had more volumes than are worked on at a time, when it died. Copysets that wait hold
// up those volumes that can have chunks there, and no others; and no task is queued for a client that
// wants a volume.
func TestWaitingCopysetsHoldUpTheirVolumes(t *testing.T) {
	t.Parallel()
	l := newLeader(t)
	l.waits[7], l.waits[40] = true, true
	dead, next := l.gateway("dead"), l.gateway("next")
	held := make(map[chunk.VolumeID]bool) // by the copysets that wait
	var last fsm.Volume
	for i := range 20 * maxInFlight {
		last = l.volume(fmt.Sprint("/", i), 1)
		a := l.attach(dead, fsm.Attach{Path: last.Path})
		held[last.ID] = slices.ContainsFunc(reach(l.metadata.State(), a, l.copysets), func(c chunk.CopysetID) bool { return l.waits[c] })
	}
	l.pass(Writer+time.Second, next)
	l.review()
	for id, held := range held {
		if attached := len(l.metadata.State().Holders(id)) > 0; attached != held {
			t.Fatalf("volume %d needs a copyset that waits: %v, and has not ended: %v", id, held, attached)
		}
	}
	if len(l.under) != 2*maxInFlight {
		t.Errorf("%d tasks are in flight", len(l.under))
	}
	for id, held := range held {
		if !held {
			continue
		}
		delete(l.waits, 7)
		delete(l.waits, 40)
		var soon bool
		if l.under, soon = l.Vacate(l.now, l.metadata.State(), l.copysets, id, next); len(l.under) > 2 || !soon {
			t.Errorf("%d tasks, worth waiting: %v", len(l.under), soon)
		}
		break
	}
}

// Gateways come and go, others want their volumes, copysets and gateways answer late, wrongly or
// not at all. Whatever happens, nothing ends before its time (see leader.done), and in the end
// all has ended that has to, with nothing remembered.
func TestRandomFailures(t *testing.T) {
	t.Parallel()
	l := newLeader(t)
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		l.random(rand.New(rand.NewPCG(seed, 0)))
		if t.Failed() {
			t.Fatalf("seed %d: %v", seed, l.order)
		}
	}
}

func (l *leader) random(rng *rand.Rand) {
	l.metadata.Undo()
	l.apply(fsm.Upgrade{Format: fsm.Format})
	l.Lessor, l.copysets, l.order, l.under = New(), 8, nil, nil
	clear(l.fences)
	clear(l.reopened)
	var volumes []fsm.Volume
	for i := range 6 {
		volumes = append(volumes, l.volume(fmt.Sprint("/", i), 1+rng.Uint64N(3)*rng.Uint64N(100)))
	}
	var alive []Gateway
	for i := range 150 {
		volume, copyset := volumes[rng.IntN(len(volumes))], chunk.CopysetID(rng.IntN(l.copysets))
		switch rng.IntN(8) {
		case 0:
			alive = append(alive, l.gateway(fmt.Sprint("g", i)))
		case 1:
			if n := len(alive); n > 0 {
				if rng.IntN(2) == 0 { // else it is paused
					l.Close(alive[n-1].Run)
				}
				alive = alive[:n-1]
			}
		case 2:
			l.waits[copyset] = !l.waits[copyset]
		case 3:
			l.pass(time.Duration(rng.IntN(4000))*time.Millisecond, alive...)
		case 4:
			l.review()
		default:
			if len(alive) == 0 {
				continue
			}
			g := alive[rng.IntN(len(alive))]
			attach := fsm.Attach{Path: volume.Path, ReadOnly: rng.IntN(3) == 0, Gateway: g.Name, Session: g.Run}
			if _, err := l.metadata.Apply(attach); err != nil {
				for _, a := range l.metadata.State().Holders(volume.ID) {
					l.reopened[a.ID] = l.reopened[a.ID] || a.Session == g.Run
				}
				tasks, _ := l.Vacate(l.now, l.metadata.State(), l.copysets, volume.ID, g)
				l.under = append(l.under, tasks...)
			}
		}
		rng.Shuffle(len(l.under), func(i, j int) { l.under[i], l.under[j] = l.under[j], l.under[i] })
		for n := rng.IntN(len(l.under) + 1); n > 0; n-- {
			e, next := l.under[0], []*Errand(nil)
			if a := e.Attachment(); slices.ContainsFunc(alive, func(g Gateway) bool { return g.Run == a.Session && !l.reopened[a.ID] }) {
				l.t.Errorf("%v of attachment %d, whose gateway lives", e.Step, a.ID)
			}
			if l.waits[e.Copyset] || rng.IntN(5) == 0 {
				next = l.Done(e, errors.New("not now"))
			} else {
				next = l.done(e)
			}
			l.under = append(l.under[1:], next...)
		}
	}
	clear(l.waits)
	l.pass(wire.ReaderLease+time.Second, alive...)
	l.review()
	l.review()
	for _, a := range l.metadata.State().Attachments() {
		if !slices.ContainsFunc(alive, func(g Gateway) bool { return g.Run == a.Session }) {
			l.t.Errorf("attachment %d has not ended", a.ID)
		}
	}
	if len(l.endings)+len(l.queues)+len(l.failed)+len(l.under) > 0 {
		l.t.Errorf("something is remembered of what has ended: %+v", l.Lessor)
	}
}
