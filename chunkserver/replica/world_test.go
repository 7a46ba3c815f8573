package replica

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// simBlocks is how many blocks of a chunk the simulator uses: few, so that
// operations overlap.
const simBlocks = 3

const sealTicket Ticket = 1 << 63

// A world is a cluster with its metadata and clients, and with an observer that
// sees everything and checks it against the invariants.
type world struct {
	*cluster
	story *strings.Builder // nil unless the run is logged
	quiet bool             // no faults any more, and nothing new is asked for

	config  chunk.Copyset                 // committed by the metadata servers
	configs map[chunk.Epoch]chunk.Copyset // all that ever were
	sealed  Reply

	forgetful chunk.ChunkserverID // whose disk may lack what it once had; 0 if none

	tally tally

	clients []*client
	ids     uint64
	tickets Ticket
	waiting map[Ticket]*wait
	open    map[Ticket]*Core // asked, and not answered
	reads   []Ticket         // executed, and not asked about

	pulls    map[chunk.ChunkserverID]*pull
	supplies []*supply
	needs    map[*Core]chunk.Epoch        // in which it was last told that a member is needed
	reported map[chunk.ChunkserverID]bool // as synced, under the present configuration

	started   map[*Core]chunk.Epoch // in which it has served
	authored  map[position]*chunk.Entry
	committed []chunk.Entry // Invariant: it shrinks only at a fork; LSN 1 comes first
	commits   map[*Core]chunk.LSN
	content   contents             // of what is committed
	placed    map[uint64]chunk.LSN // of each operation, where it is committed last
	floors    map[block]chunk.LSN  // what the next read must show at least
	tokens    map[chunk.VolumeID]chunk.Token

	unfenced         []chunk.VolumeID // a fork has lost their fence, so an earlier writer may write again
	forks            []fork
	lastAcknowledged chunk.LSN // the latest committed entry that was acknowledged

	fences   []chunk.Fence                  // recorded by the leader while members are current
	promised map[chunk.VolumeID]chunk.Token // the largest of the fences that were acknowledged
	final    map[block]shownRead            // reads after which no earlier writer may change the block
}

// A tally tells whether enough happens.
type tally struct{ committed, epochs, suspects, disqualified, joins, copies, waited, replaced, left, adopted, alone, recounted, local, dropped, continued, caughtUp, inherited, diverged, reissued, rolledBack, undone, recovered, forgotten, forked int }

func (t *tally) add(o *tally) {
	t.committed += o.committed
	t.epochs += o.epochs
	t.suspects += o.suspects
	t.disqualified += o.disqualified
	t.joins += o.joins
	t.copies += o.copies
	t.waited += o.waited
	t.replaced += o.replaced
	t.left += o.left
	t.adopted += o.adopted
	t.alone += o.alone
	t.recounted += o.recounted
	t.local += o.local
	t.dropped += o.dropped
	t.continued += o.continued
	t.caughtUp += o.caughtUp
	t.inherited += o.inherited
	t.diverged += o.diverged
	t.reissued += o.reissued
	t.rolledBack += o.rolledBack
	t.forgotten += o.forgotten
	t.forked += o.forked
	t.undone += o.undone
	t.recovered += o.recovered
}

type position struct {
	epoch chunk.Epoch
	lsn   chunk.LSN
}

type block struct {
	ref   chunk.Ref
	index int
}

// A violation is a broken invariant.
type violation string

func (v violation) Error() string { return string(v) }

func (w *world) fail(format string, args ...any) {
	w.logf("VIOLATION: "+format, args...)
	panic(violation(fmt.Sprintf(format, args...)))
}

func (w *world) logf(format string, args ...any) {
	if w.story != nil {
		fmt.Fprintf(w.story, format+"\n", args...)
	}
}

// newWorld has the first of the chunkservers be members.
func newWorld(chunkservers, members int, story *strings.Builder) *world {
	w := &world{
		cluster:  newCluster(chunkservers),
		story:    story,
		configs:  make(map[chunk.Epoch]chunk.Copyset),
		waiting:  make(map[Ticket]*wait),
		open:     make(map[Ticket]*Core),
		started:  make(map[*Core]chunk.Epoch),
		authored: make(map[position]*chunk.Entry),
		commits:  make(map[*Core]chunk.LSN),
		placed:   make(map[uint64]chunk.LSN),
		floors:   make(map[block]chunk.LSN),
		tokens:   make(map[chunk.VolumeID]chunk.Token),
		promised: make(map[chunk.VolumeID]chunk.Token),
		final:    make(map[block]shownRead),
		pulls:    make(map[chunk.ChunkserverID]*pull),
		needs:    make(map[*Core]chunk.Epoch),
		reported: make(map[chunk.ChunkserverID]bool),
	}
	for _, cs := range w.chunkservers[:members] {
		w.config.Members = append(w.config.Members, chunk.Member{Chunkserver: cs.id, State: chunk.InSync})
	}
	w.cluster.stepped, w.marks = w.check, true
	return w
}

func (w *world) newID() uint64 {
	w.ids++
	return w.ids
}

// settled reports whether there is nothing left to do.
func (w *world) settled() bool {
	for _, c := range w.clients {
		if len(c.requests) > 0 {
			return false
		}
	}
	for _, m := range w.config.Members {
		cs := w.chunkserver(m.Chunkserver)
		if cs.core == nil || cs.core.config.Epoch != w.config.Epoch || cs.core.Standing() != chunk.InSync {
			return false
		}
		if len(cs.pending) > 0 || cs.core.commit != cs.last() {
			return false
		}
	}
	return w.config.Epoch > 0
}

// check looks at what a core has just done.
func (w *world) check(cs *chunkserver, e Event, effects Effects) {
	if _, shed := e.(Shed); shed && effects.Reset != nil && inSync(&cs.core.config) < 2 {
		w.fail("chunkserver %d sheds data under %+v", cs.id, cs.core.config)
	}
	w.checkGap(cs, effects)
	for i := range effects.Journal {
		e := &effects.Journal[i]
		w.checkAuthor(e)
		w.purged(cs, e)
		w.tallyEntry(cs, e)
		if cs.core.Standing() == chunk.Syncing && !cs.core.catchingUp() && e.Op.Kind == chunk.OpFlatten {
			w.fail("chunkserver %d, which is syncing, executes %v", cs.id, shownOp(e.Op))
		}
	}
	for i := range effects.Send {
		w.checkStanding(cs, effects.Send[i].Message.Epoch)
	}
	if epoch := cs.core.Serving(); epoch != 0 {
		w.checkStanding(cs, epoch)
		w.checkStart(cs)
		w.checkFences(cs)
	}
	for _, suspect := range effects.Suspects {
		if cs.core.config.Epoch < w.config.Epoch {
			continue // the leader does not listen
		}
		if cs.heardDisqualified(suspect) {
			w.tally.disqualified++
			continue
		}
		if suspect != w.forgetful {
			w.fail("chunkserver %d suspects %d of lying", cs.id, suspect)
		}
		w.tally.suspects++
	}
	w.tally.copies += len(effects.Copies)
	if cs.core.primary != nil && len(cs.core.primary.deferred) > 0 {
		w.tally.waited++
	}
	if effects.Commit != 0 {
		w.checkCommit(cs, effects.Commit)
	}
	for _, r := range effects.Reply {
		w.answered(cs, r)
	}
	if cs.core.primary != nil && !cs.core.gap { // with a gap it has no peers
		w.checkCounted(cs)
		w.checkReported(cs)
	}
}

// checkCounted, invariant 8: data is ordered only with enough members in sync, and
// committed when all in sync are durable; one that is syncing makes no
// difference before it is needed.
func (w *world) checkCounted(cs *chunkserver) {
	c := cs.core
	for i := range c.effects.Journal {
		e := &c.effects.Journal[i]
		required := map[chunk.OpKind][3]int{chunk.OpWrite: {1, 1, 2}, chunk.OpZero: {1, 1, 2}, chunk.OpFlatten: {1, 2, 2}}[e.Op.Kind]
		if e.Epoch == c.config.Epoch && inSync(&c.config) == 1 && len(c.config.Members) > 1 && required[0] > 0 {
			w.tally.alone++
		}
		if e.Epoch == c.config.Epoch && inSync(&c.config) < min(required[c.config.ReplicaCount()-1], len(c.config.Members)) {
			w.fail("chunkserver %d orders %v under %+v", cs.id, shownOp(e.Op), c.config)
		}
	}
	lsn := c.durable
	for _, m := range c.config.Members {
		if m.Chunkserver == cs.id || m.State != chunk.InSync {
			continue
		}
		if p := c.primary.peer(m.Chunkserver); p.trusted {
			lsn = min(lsn, p.acked)
		} else {
			return
		}
	}
	if c.commit > lsn && c.commit > c.primary.start || c.commit < lsn && w.needs[c] != c.config.Epoch && !c.config.HasCurrent() {
		w.fail("chunkserver %d commits up to %d, when the members in sync have %d", cs.id, c.commit, lsn)
	}
}

// checkReported, invariant 2: a member that is reported as synced has what is committed,
// and from then on counts as in sync, as the next configuration may say so.
func (w *world) checkReported(cs *chunkserver) {
	if cs.core.config.Epoch != w.config.Epoch {
		return
	}
	for _, id := range cs.core.Report().Synced {
		if !w.reported[id] {
			w.logf("chunkserver %d reports that %d is synced", cs.id, id)
			w.reported[id] = true
			if id == w.forgetful && w.chunkserver(id).disk.lost { // the report is about its previous process
				continue
			}
			w.checkMember(id)
			w.checkAgreed(cs, id)
		}
	}
}

// checkAuthor, invariant 3: an epoch and an LSN name one operation.
func (w *world) checkAuthor(e *chunk.Entry) {
	p := position{e.Epoch, e.LSN}
	if other := w.authored[p]; other == nil {
		copied := *e
		w.authored[p] = &copied
	} else if !same(e, other) {
		w.fail("%d.%d is both %v and %v", e.Epoch, e.LSN, shownOp(e.Op), shownOp(other.Op))
	}
}

// checkStanding, invariant 4: no member acts under an epoch smaller than promised, or one that
// doesn't count on the present run of its process.
func (w *world) checkStanding(cs *chunkserver, epoch chunk.Epoch) {
	if epoch < cs.disk.promised {
		w.fail("chunkserver %d acts under epoch %d, having promised %d", cs.id, epoch, cs.disk.promised)
	}
	config := w.configs[epoch]
	m := config.Member(cs.id)
	if m == nil || m.State == chunk.Out || m.Incarnation != cs.run || cs.core.Serving() != 0 && m.State != chunk.InSync {
		w.fail("chunkserver %d, run %d, acts under %+v", cs.id, cs.run, config)
	}
}

// heardDisqualified reports whether a primary knows that a member has disqualified itself. Its report omits
// the other members while it suspects itself.
func (cs *chunkserver) heardDisqualified(id chunk.ChunkserverID) bool {
	l := cs.core.primary
	if l == nil {
		return false
	}
	if p := l.peer(id); p != nil {
		return p.corrupt
	}
	return id == cs.id && l.corrupt
}

// checkStart, invariant 1: a primary serves when all that it begins with is
// durable, and the same, at all members in sync. One that a later configuration
// leaves out may have dropped since what it told the primary of.
func (w *world) checkStart(cs *chunkserver) {
	if w.started[cs.core] == cs.core.Serving() {
		return
	}
	w.started[cs.core] = cs.core.Serving()
	for _, m := range cs.core.config.Members {
		if now := w.config.Member(m.Chunkserver); now == nil || now.State != chunk.InSync || m.Current {
			continue
		}
		disk := &w.chunkserver(m.Chunkserver).disk
		for lsn := range cs.last() {
			if cs.entry(lsn+1).Epoch == cs.core.config.Epoch {
				break
			}
			if w.relied(m) && (len(disk.entries) <= int(lsn) || disk.joined <= lsn && cs.disk.joined <= lsn && !same(&disk.entries[lsn], cs.entry(lsn+1))) {
				w.fail("chunkserver %d serves epoch %d before member %d has entry %d", cs.id, cs.core.config.Epoch, m.Chunkserver, lsn+1)
			}
		}
	}
}

// checkCommit: what is committed stays, the same everywhere, and all members
// in sync are durable.
func (w *world) checkCommit(cs *chunkserver, lsn chunk.LSN) {
	lsn = w.unforked(cs.core.config.Epoch, lsn)
	w.commit(cs, max(w.commits[cs.core], cs.disk.joined), lsn)
	w.commits[cs.core] = lsn
}

// commit records that a chunkserver's entries after one LSN and up to another are committed.
func (w *world) commit(cs *chunkserver, after, lsn chunk.LSN) {
	for at := after + 1; at <= lsn; at++ {
		e := cs.entry(at)
		if e == nil {
			w.fail("chunkserver %d takes %d for committed, which it doesn't have", cs.id, at)
		}
		if int(at) <= len(w.committed) {
			if !same(e, &w.committed[at-1]) {
				w.fail("chunkserver %d has another entry %d than was committed", cs.id, at)
			}
			continue
		}
		if int(at) != len(w.committed)+1 {
			w.fail("chunkserver %d takes %d for committed, when history ends at %d", cs.id, at, len(w.committed))
		}
		w.committed = append(w.committed, *e)
		w.checkHeld(at)
		w.record(e)
	}
}

// relied reports whether a member must have what is committed.
func (w *world) relied(m chunk.Member) bool {
	return (m.State == chunk.InSync || m.Current || w.reported[m.Chunkserver]) && m.Chunkserver != w.forgetful
}

// checkHeld, invariant 2: every member in sync has a committed entry on its disk.
func (w *world) checkHeld(lsn chunk.LSN) {
	for _, m := range w.config.Members {
		if w.relied(m) {
			w.checkEntry(m.Chunkserver, lsn)
		}
	}
}

func (w *world) checkEntry(id chunk.ChunkserverID, lsn chunk.LSN) {
	disk := &w.chunkserver(id).disk
	if len(disk.entries) < int(lsn) || disk.joined < lsn && !same(&disk.entries[lsn-1], &w.committed[lsn-1]) {
		w.fail("chunkserver %d is in sync but does not have the committed entry %d", id, lsn)
	}
}

// forgo abandons a member's requests.
func (w *world) forgo(y *supply) {
	w.supplies = slices.DeleteFunc(w.supplies, func(o *supply) bool { return o == y })
}

// checkToken, invariant 5: behind a token there is none that is smaller.
func (w *world) checkToken(e *chunk.Entry) {
	if e.Op.Kind == chunk.OpPurge || e.Op.Kind == chunk.OpFlatten {
		return
	}
	if token := w.tokens[e.Op.Ref.Volume]; e.Op.Token.Compare(token) < 0 {
		w.fail("entry %d of the writer %v is committed behind one of %v", e.LSN, e.Op.Token, token)
	}
	w.tokens[e.Op.Ref.Volume] = e.Op.Token
}

// reconfigured has the metadata servers commit a configuration.
func (w *world) reconfigured(next chunk.Copyset) {
	w.acceptRollback(next)
	w.config, w.configs[next.Epoch] = next, next
	w.commitJoined()
	if !next.HasCurrent() {
		w.fences = nil
	}
	clear(w.reported)
	w.checkCopies()
}

// checkCopies, invariants 2 and 7: every member in sync has all that is
// committed, as entries or as their effects.
func (w *world) checkCopies() {
	for _, m := range w.config.Members {
		if w.relied(m) {
			w.checkMember(m.Chunkserver)
		}
	}
}

// checkMember compares what a member has with what is committed, and what it
// has beyond that.
func (w *world) checkMember(id chunk.ChunkserverID) {
	disk := &w.chunkserver(id).disk
	for i := range w.committed {
		w.checkEntry(id, chunk.LSN(i+1))
	}
	w.checkOverwritten(id)
	want := w.content
	for i := len(w.committed); i < len(disk.entries); i++ {
		want.execute(w.entryOf(id, chunk.LSN(i+1)))
	}
	for i := range want {
		if !want[i].equal(&disk.content[i]) {
			w.fail("chunkserver %d is in sync but has %v in %v, not %v", id, disk.content[i], blockOf(i), want[i])
		}
	}
}

// answered takes a reply to the client.
func (w *world) answered(cs *chunkserver, r Reply) {
	if r.Ticket == sealTicket {
		w.sealed = r
		return
	}
	if w.open[r.Ticket] != cs.core {
		w.fail("ticket %d got a reply, but has no pending request", r.Ticket)
	}
	delete(w.open, r.Ticket)
	if i := slices.IndexFunc(w.supplies, func(y *supply) bool { return y.ticket == r.Ticket }); i >= 0 {
		w.answeredSupply(cs, w.supplies[i], r.Err)
		return
	}
	wait := w.waiting[r.Ticket]
	if wait == nil {
		return // the client has given it up
	}
	delete(w.waiting, r.Ticket)
	req := wait.request
	c := req.client
	w.logf("client %d.%d: %d is answered: %v", c.volume, c.token.Attachment, req.id, r.Err)
	switch {
	case wait.local && r.Err != nil:
		req.ticket, req.remote = 0, true
		return
	case errors.Is(r.Err, chunk.ErrFenced):
		w.checkFenced(cs, req)
		c.fenced, c.requests = true, nil
		return
	case errors.Is(r.Err, chunk.ErrStaleEpoch), errors.Is(r.Err, chunk.ErrNotReady):
		w.again(req)
		return
	case r.Err != nil:
		w.fail("client is told %v", r.Err)
	}
	c.requests = slices.DeleteFunc(c.requests, func(other *request) bool { return other == req })
	w.checkStanding(cs, wait.epoch)
	if req.isRead {
		w.checkRead(wait)
		w.readAnswered(cs, wait)
	} else {
		w.acknowledged(cs, req)
		c.heard = Committed{Epoch: wait.epoch, LSN: cs.core.commit}
	}
}

// checkFenced: only those are sent away whose successor is in the history.
func (w *world) checkFenced(cs *chunkserver, r *request) {
	fences := func(e *chunk.Entry) bool {
		return e.Op.Ref.Volume == r.client.volume && e.Op.Token.Compare(r.op.Token) > 0
	}
	if w.tokens[r.client.volume].Compare(r.op.Token) > 0 || slices.ContainsFunc(cs.journaled(), fences) {
		return
	}
	for i := range cs.disk.entries {
		if fences(&cs.disk.entries[i]) {
			return
		}
	}
	w.fail("writer %v of volume %d is told that it is fenced", r.op.Token, r.client.volume)
}

// acknowledged checks that an acknowledged operation is committed. The exceptions are the fences and
// purges of a primary that has current members.
func (w *world) acknowledged(cs *chunkserver, r *request) {
	lsn := w.placed[r.id]
	provisional := cs.core.config.HasCurrent() && (r.op.Kind == chunk.OpFence || r.op.Kind == chunk.OpPurge)
	c := r.client
	switch {
	case provisional:
	case lsn > 0:
		w.lastAcknowledged = max(w.lastAcknowledged, lsn)
	case w.forkedSince(cs.core.config.Epoch): // it is among the lost entries
		c.attached = true
		if r.op.Kind == chunk.OpFence {
			w.unfenced = append(w.unfenced, c.volume)
		}
		return
	default:
		w.fail("operation %d is acknowledged but not committed", r.id)
	}
	if r.op.Kind == chunk.OpFence {
		c.attached = true
		if r.op.Token.Compare(w.promised[c.volume]) > 0 {
			w.promised[c.volume] = r.op.Token
		}
		for _, other := range w.clients {
			other.replaced = other.replaced || other.volume == c.volume && other.token.Attachment < c.token.Attachment
		}
		return
	}
	if c.replaced {
		// Its last acknowledgements may arrive after those of its successor.
		return
	}
	if r.op.Kind == chunk.OpFlatten {
		return // it changes nothing that a read shows
	}
	for _, b := range blocksOf(&r.op) {
		w.floors[b] = max(w.floors[b], lsn)
	}
}

// floor is what a read that begins now must show at least.
func (w *world) floor(op *chunk.Op) chunk.LSN { return w.floors[blocksOf(op)[0]] }

// checkRead, invariant 6: a read shows nothing older than what was acknowledged, or read,
// before it began, and nothing that may still be lost. A fenced client is
// promised only that it sees nothing of its successors.
func (w *world) checkRead(wait *wait) {
	token := wait.request.op.Token
	if e := wait.value; e != nil && token.Attachment != 0 && e.Op.Token.Attachment > token.Attachment {
		w.fail("read %d of writer %v shows what %v has written", wait.request.id, token, e.Op.Token)
	}
	if wait.request.client.replaced {
		return
	}
	var lsn chunk.LSN
	if e := wait.value; e != nil {
		lsn = e.LSN
		if w.unforked(wait.epoch, lsn) < lsn {
			return
		}
		if len(w.committed) < int(lsn) || !same(e, &w.committed[lsn-1]) {
			w.fail("read %d shows entry %d.%d, which is not committed", wait.request.id, e.Epoch, lsn)
		}
	}
	if lsn < wait.request.floor {
		w.fail("read %d shows entry %d, but %d was certain when it began", wait.request.id, lsn, wait.request.floor)
	}
	b := blocksOf(&wait.request.op)[0]
	w.floors[b] = max(w.floors[b], lsn)
	w.checkFinal(b, shownRead{token.Attachment, lsn})
}

// checkEnd: in the end every request is answered unless its process has died,
// and all members in sync have what is committed, and nothing else.
func (w *world) checkEnd() {
	w.forgetful = 0 // it has been found out, or got everything again
	for t, core := range w.open {
		for _, cs := range w.chunkservers {
			if cs.core == core {
				w.fail("ticket %d is never answered", t)
			}
		}
	}
	for _, m := range w.config.Members {
		cs := w.chunkserver(m.Chunkserver)
		if m.State != chunk.InSync {
			w.fail("chunkserver %d is %v", cs.id, m.State)
		}
		if len(cs.disk.entries) != len(w.committed) {
			w.fail("chunkserver %d ends at %d, history at %d", cs.id, len(cs.disk.entries), len(w.committed))
		}
	}
	w.checkCopies()
}

func blocksOf(op *chunk.Op) []block {
	var all []block
	for off := op.Off; off < op.Off+op.Len; off += chunk.BlockSize {
		all = append(all, block{op.Ref, int(off / chunk.BlockSize)})
	}
	return all
}

func same(a, b *chunk.Entry) bool {
	return a.Epoch == b.Epoch && a.LSN == b.LSN && a.Op.Kind == b.Op.Kind && a.Op.Ref == b.Op.Ref &&
		a.Op.Token == b.Op.Token && slices.Equal(a.Op.Data, b.Op.Data)
}
