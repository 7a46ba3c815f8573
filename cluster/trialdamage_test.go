package cluster

import (
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/damagetest"
)

// trialDamage is the damage of one trialMember. The trial repairs a file only after the member has refused
// to start because of it, so damage that the member misses reaches the referee.
type trialDamage struct {
	older  map[string][]byte // each file's content at the previous strike, for stale pages
	intact map[string][]byte // the content of the damaged files before their strike
}

// planFlip makes the member's next batch of commands find a flipped bit in the open state.
func (m *trialMember) planFlip(r *rand.Rand) { m.flip.Store(rand.New(rand.NewPCG(r.Uint64(), 0))) }

// flipIfPlanned runs in the state machine's goroutine, so that the state does not change meanwhile.
func (m *trialMember) flipIfPlanned() {
	r, n := m.flip.Swap(nil), m.node.Load()
	if r == nil || n == nil || m.trial.faults.Err() != nil {
		return
	}
	if n.format() < fsm.Format || m.flipped.Swap(true) {
		return
	}

	m.trial.event("%s gets a flipped bit in its state", m.id)
	if err := damagetest.FlipInRecord(r, damagetest.InMemory(statePath(n.config))); err != nil {
		m.trial.violated("%s cannot be damaged: %v", m.id, err)
	}
}

// planDamage restarts the member, and damages one of its files while it is down.
func (m *trialMember) planDamage(r *rand.Rand) {
	select {
	case m.restarts <- plannedRestart{clean: r.IntN(2) == 0, damage: rand.New(rand.NewPCG(r.Uint64(), 0))}:
	default: // it is down
	}
}

func (m *trialMember) damageFile(r *rand.Rand) {
	paths, _ := filepath.Glob(filepath.Join(m.dir, pick(r, "raft.db", "fsm.db", "snapshots/*/*")))
	if source := (Config{Dir: m.dir}); hasJournal(source) && r.IntN(2) == 0 { // only a power failure leaves it
		paths = []string{journalPath(source)}
	}
	if len(paths) == 0 {
		return
	}
	path, kind := pick(r, paths...), pick(r, damagetest.Kinds...)
	if m.damage.intact[path] != nil {
		return
	}

	content, err := os.ReadFile(path)
	if err == nil {
		_, err = damagetest.Strike(r, path, kind, m.damage.older[path])
	}
	m.trial.event("%s gets a %s in %s: %v", m.id, kind, path, err)
	m.damage.older[path], m.damage.intact[path] = content, content
}

// repairFile undoes the damage that err names, and reports whether there was any. A damaged fsm.db must
// need no repair.
func (m *trialMember) repairFile(err error) bool {
	damage, ok := errors.AsType[*DamageError](err)
	if !ok || m.damage.intact[damage.Path] == nil || filepath.Base(damage.Path) == "fsm.db" {
		return false
	}

	defer delete(m.damage.intact, damage.Path)
	return os.WriteFile(damage.Path, m.damage.intact[damage.Path], 0o600) == nil
}
