package lease

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/mutants"
)

// Two paired disks, on two gateways or on one, send requests while snapshots are taken. Leaders
// change, gateways die and restart, and replies are lost. No disk loses an attachment that it uses,
// none overtakes the other, no write goes to an older layer, and every request is served in the end.
func TestPairs(t *testing.T) {
	t.Parallel()
	l := newLeader(t)
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		p := newPairWorld(l, seed)
		for range 300 {
			p.step()
		}
		p.settle()
	}
}

func TestMutants(t *testing.T) {
	mutants.Hunt{Test: "TestPairs", Args: []string{"-seeds", "2000"}}.Catch(t, []mutants.Mutant{
		{Name: "fence a peer on the same gateway", File: "claim.go", Old: "Gateway{Run: uuid.Max}", New: "c.by"},
		{Name: "grant claims in any order", File: "claim.go", Old: "case !occupied && first:", New: "case !occupied && (first || true):"},
		{Name: "keep a withdrawn claim", File: "claim.go", Old: "return other == c", New: "return false"},
		{Name: "never ask the holder", File: "claim.go", Old: "holder.ID != c.asked", New: "false"},
		{Name: "wait for an attachment that its gateway does not know", File: "claim.go", Old: "l.Disown(holder.ID)", New: ""},
		{Name: "fence a holder that has agreed to yield", File: "claim.go", Old: "case holder.ID == c.unknown:", New: "case holder.ID == c.unknown, holder.ID == c.asked:"},
	})
}

// A pairWorld is a leader with one volume and its two disks.
type pairWorld struct {
	*leader
	seed    uint64
	rng     *rand.Rand
	volume  fsm.Volume
	disks   [2]*pairedDisk
	arrived int       // claims so far
	written chunk.Seq // the largest sequence number of any write
	cut     chunk.Token
}

// A pairedDisk is what package gateway does for one disk.
type pairedDisk struct {
	fsm.Reservation
	at      *Gateway // its Run is uuid.Nil while it is dead
	request bool     // one is waiting
	token   chunk.Token
	asked   bool // to yield
	claim   *Claim
	arrival int // of claim
}

func newPairWorld(l *leader, seed uint64) *pairWorld {
	l.metadata.Undo()
	l.apply(fsm.Upgrade{Format: fsm.Format})
	l.Lessor, l.copysets, l.order, l.under = New(), 4, nil, nil
	clear(l.fences)
	p := &pairWorld{leader: l, seed: seed, rng: rand.New(rand.NewPCG(seed, 0)), volume: l.volume("/v", 1)}
	first, second := new(l.gateway("a")), new(l.gateway("b"))
	if seed%2 == 0 {
		second = first
	}
	reserve := fsm.Reserve{User: fsm.Root, Path: "/v", Machine: "a", Device: "d", UUID: uuid.New()}
	source := l.apply(reserve).(fsm.Reservation)
	p.disks[0] = &pairedDisk{Reservation: source, at: first}
	p.disks[0].token = l.apply(fsm.Claim{Reservation: source.UUID, Gateway: first.Name, Session: first.Run}).(fsm.Grant).Token
	reserve.Machine, reserve.With, reserve.UUID = "b", source.UUID, uuid.New()
	p.disks[1] = &pairedDisk{Reservation: l.apply(reserve).(fsm.Reservation), at: second}
	return p
}

func (p *pairWorld) fail(format string, args ...any) {
	p.t.Helper()
	p.t.Fatalf("seed %d: %s", p.seed, fmt.Sprintf(format, args...))
}

func (p *pairWorld) alive() (gateways []Gateway) {
	for _, d := range p.disks {
		if d.at.Run != uuid.Nil {
			gateways = append(gateways, *d.at)
		}
	}
	return gateways
}

func (p *pairWorld) step() {
	d := p.disks[p.rng.IntN(2)]
	switch n := p.rng.IntN(100); {
	case n < 20:
		d.request = true
	case n < 70:
		p.advance(d, p.rng.IntN(10) == 0)
	case n < 80:
		p.work(p.rng.IntN(5) == 0)
	case n < 88:
		p.snapshot()
	case n < 92:
		p.pass(time.Duration(p.rng.IntN(3000))*time.Millisecond, p.alive()...)
	case n < 94: // its client disconnects
		p.withdraw(d)
		d.request = false
	case n < 96:
		p.kill(d.at)
	case n < 99:
		p.restart(d.at)
	default:
		p.changeLeader()
	}
}

// advance takes a disk's next step. If lossy is set, the disk misses a grant.
func (p *pairWorld) advance(d *pairedDisk, lossy bool) {
	switch held := d.token.Attachment != 0; {
	case d.at.Run == uuid.Nil:
	case held && d.request:
		if d.token.Seq < p.written {
			p.fail("a write at %d follows one at %d", d.token.Seq, p.written)
		}
		p.written, d.request = d.token.Seq, false
	case held && d.asked:
		p.apply(fsm.Detach{Attachment: d.token.Attachment, Seq: d.token.Seq})
		d.token, d.asked = chunk.Token{}, false
	case d.claim != nil:
		p.decide(d, lossy)
	case d.request:
		p.arrived++
		d.claim, d.arrival = p.Enqueue(d.Reservation, *d.at), p.arrived
	}
}

// decide is one round of the coordinator's loop for a claim.
func (p *pairWorld) decide(d *pairedDisk, lossy bool) {
	peer := p.disks[1-slices.Index(p.disks[:], d)]
	verdict, holder, tasks := p.Decide(p.now, p.metadata.State(), p.copysets, d.claim)
	p.under = append(p.under, tasks...)
	for _, e := range tasks {
		if id := e.Attachment().ID; id == peer.token.Attachment {
			p.fail("attachment %d is fenced while its disk uses it", id)
		}
	}
	switch {
	case verdict == Grant:
		if peer.claim != nil && peer.arrival < d.arrival {
			p.fail("claim %d overtakes claim %d", d.arrival, peer.arrival)
		}
		grant := p.apply(fsm.Claim{Reservation: d.UUID, Gateway: d.at.Name, Session: d.at.Run}).(fsm.Grant)
		p.withdraw(d)
		if lossy {
			d.request = p.rng.IntN(2) == 0
			return
		}
		d.token = grant.Token
	case verdict == Refuse:
		p.fail("a disk with one connection is refused")
	case verdict == Ask && holder.ID == peer.token.Attachment:
		peer.asked = true
		d.claim.Agreed(holder)
	case verdict == Ask:
		d.claim.Unknown(holder)
	}
}

func (p *pairWorld) withdraw(d *pairedDisk) {
	if d.claim != nil {
		p.Withdraw(d.claim)
		d.claim = nil
	}
}

// work executes the oldest task.
func (p *pairWorld) work(fails bool) {
	if len(p.under) == 0 {
		return
	}
	e := p.under[0]
	if fails {
		p.under = append(p.under[1:], p.Done(e, errors.New("not now"))...)
		return
	}
	p.under = append(p.under[1:], p.done(e)...)
}

// snapshot cuts the writer, or commits the snapshot of an earlier cut.
func (p *pairWorld) snapshot() {
	if p.cut != (chunk.Token{}) {
		_, _ = p.metadata.Apply(fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: uuid.NewString(), UUID: uuid.New(), Writer: p.cut}) // Stale after a handover
		p.cut = chunk.Token{}
		return
	}
	for _, d := range p.disks {
		if grant, err := p.metadata.State().Grant(d.token.Attachment); err == nil {
			d.token.Seq = grant.Token.Seq + 1
			p.cut = d.token
		}
	}
}

func (p *pairWorld) kill(g *Gateway) {
	if g.Run == uuid.Nil {
		return
	}
	p.Close(g.Run)
	g.Run = uuid.Nil
	for _, d := range p.disks {
		if d.at == g {
			p.withdraw(d)
			d.token, d.asked = chunk.Token{}, false
		}
	}
}

func (p *pairWorld) restart(g *Gateway) {
	if g.Run == uuid.Nil {
		*g = p.gateway(g.Name)
	}
}

// changeLeader forgets all claims and tasks. The live gateways connect at once.
func (p *pairWorld) changeLeader() {
	p.Lessor, p.under = New(), nil
	clear(p.fences)
	p.Stir(p.now)
	for _, g := range p.alive() {
		p.Greet(p.now, g)
	}
	for _, d := range p.disks {
		d.claim = nil
	}
}

// settle stops the faults, and checks that the disks of live gateways are served in turn.
func (p *pairWorld) settle() {
	p.pass(Writer+time.Second, p.alive()...)
	for _, d := range slices.Concat(p.disks[:], p.disks[:]) {
		d.request = d.at.Run != uuid.Nil
		for rounds := 0; d.request; rounds++ {
			if rounds == 30 {
				p.fail("the disk on %s is not served", d.Machine)
			}
			p.advance(p.disks[0], false)
			p.advance(p.disks[1], false)
			p.review()
		}
	}
	for _, d := range p.disks {
		p.withdraw(d)
	}
	if len(p.claims) > 0 {
		p.fail("claims are left: %v", p.claims)
	}
}
