package fleet

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// marked is testConfig with three more states: c is out but current, p is the primary, and - is no member.
func marked(states string) chunk.Copyset {
	config := testConfig(states)
	for i, state := range states {
		switch m := &config.Members[i]; state {
		case 'c':
			m.State, m.Current = chunk.Out, true
		case 'p':
			config.Primary = m.Chunkserver
		case '-':
			m.Chunkserver = 0
		}
	}
	config.Members = without(config.Members, []chunk.ChunkserverID{0})
	return config
}

func TestGuard(t *testing.T) {
	t.Parallel()
	var (
		down     = replicaFacts{}
		behind   = replicaFacts{works: true, behind: true}
		synced   = replicaFacts{works: true, synced: true}
		lastCopy = replicaFacts{works: true, lastCopy: true}
		waived   = replicaFacts{works: true, lastCopy: true, waived: true}
		unneeded = replicaFacts{works: true, unneeded: true}
	)
	type members = map[chunk.ChunkserverID]replicaFacts // the others are sound
	for _, tc := range []struct {
		name, config, next string
		members            members
		want               error
	}{
		{"a resync is reported", "pis", "pii", members{3: synced}, nil},
		{"a resync is not reported", "pis", "pii", nil, errUnsynced},
		{"a current member takes over", "pco", "cps", members{1: down}, nil},
		{"a current member enters beside the primary", "pco", "pio", nil, errUnsynced},

		{"an older copy goes out", "pii", "opi", members{1: behind}, nil},
		{"an older copy becomes the primary", "pii", "ipi", members{2: behind}, errBehind},
		{"an outdated primary begins another epoch alone", "pco", "pco", members{1: behind}, errBehind},
		{"an older copy becomes current", "pio", "pcs", members{2: behind}, errBehind},
		{"an older copy was the source of a resync", "pso", "opo", members{1: behind, 2: synced}, errBehind},
		{"an older copy is the source of a resync", "pio", "pis", members{1: behind}, errBehind},

		{"a current member is resynced from a sound primary", "pco", "pso", nil, nil},
		{"a current member loses its mark beside a dead primary", "pco", "poo", members{1: down}, errCurrentLost},
		{"an older copy loses its mark beside a dead primary", "pco", "poo", members{1: down, 2: behind}, nil},

		{"a stale member is resynced from a dead primary", "poo", "pso", members{1: down}, errFallbackLost},
		{"a stale member leaves the only replica", "poo", "p-o", nil, errFallbackLost},
		{"an operator has confirmed that", "poo", "p-o", members{2: unneeded}, nil},
		{"a stale member leaves dead ones", "pio", "pi-", members{1: down, 2: down}, errFallbackLost},
		{"a stale member leaves two replicas", "pio", "pi-", nil, nil},
		{"a stale member leaves a full list", "pcoooooo", "pcooooo-s", nil, nil},
		{"a current member leaves a full list", "pcoooooo", "p-oooooos", nil, errFallbackLost},

		{"the last copy of a block leaves", "piii", "pii-", members{4: lastCopy}, errLastCopyLost},
		{"an operator has waived it", "piii", "pii-", members{4: waived}, nil},

		{"a member goes out beside a sound one", "pii", "pio", members{2: down}, nil},
		{"a member goes out beside dead ones", "pii", "pio", members{1: down, 2: down}, errRedundancyCut},
		{"a member becomes current beside an older copy", "pis", "pcs", members{1: behind}, errRedundancyCut},
		{"a member leaves older copies", "piii", "pii-", members{1: behind, 2: behind, 3: behind}, errRedundancyCut},
	} {
		config, next := marked(tc.config), marked(tc.next)
		known := facts{poolReplicas: 3, members: make(members)}
		for _, m := range slices.Concat(config.Members, next.Members) {
			r, unusual := tc.members[m.Chunkserver]
			r.works = r.works || !unusual
			known.members[m.Chunkserver] = r
		}
		if got := guard(config, next, known); got != tc.want {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}

func TestReplicaCountFallsOnlyToThePools(t *testing.T) {
	t.Parallel()
	for replicas, want := range map[int]error{1: errRedundancyCut, 2: nil} {
		next := marked("pii")
		next.SetReplicaCount(replicas)
		if got := guard(marked("pii"), next, facts{poolReplicas: 2}); got != want {
			t.Errorf("%d replicas: got %v, want %v", replicas, got, want)
		}
	}
}

// An accepted loss covers only the chunkservers that the operator has named.
func TestAcceptedLossLiftsItsRules(t *testing.T) {
	t.Parallel()
	r := newRig(smallCase{config: marked("pco"), pool: 3, faults: []fault{{isOldCopy, 1, 0}, {isAway, 2, 0}}})
	successor := chunk.Member{Chunkserver: 3, Incarnation: firstProcess}
	for _, tc := range []struct {
		lost []chunk.ChunkserverID
		want error
	}{{[]chunk.ChunkserverID{1, 2}, nil}, {[]chunk.ChunkserverID{1}, errCurrentLost}, {[]chunk.ChunkserverID{2}, errRedundancyCut}} {
		if got := r.fleet.guardLoss(rigTime, r.config, successor, tc.lost); got != tc.want {
			t.Errorf("chunkservers %v are lost: got %v, want %v", tc.lost, got, tc.want)
		}
	}
}

// A veto drops only the step of its copyset, and is reported for an hour.
func TestVetoDropsOneStep(t *testing.T) {
	t.Parallel()
	f := newRig(smallCase{config: marked("pis"), pool: 3}).fleet
	f.copysets = nil
	var steps []chunk.Copyset
	for id := range chunk.CopysetID(2*maxVetoes + 2) {
		config, next := marked("pis"), marked([]string{"pio", "pii"}[id%2])
		config.ID, next.ID = id, id
		f.copysets, steps = append(f.copysets, config), append(steps, next)
	}
	steps = f.permitted(rigTime, steps)
	if len(steps) != maxVetoes+1 || slices.ContainsFunc(steps, func(c chunk.Copyset) bool { return c.ID%2 == 1 }) {
		t.Errorf("the permitted steps are %v", steps)
	}
	if vetoes := f.Vetoes(rigTime.Add(vetoMemory)); len(vetoes) != maxVetoes || vetoes[0].Copyset != 1 || vetoes[0].Rule != errUnsynced.Error() {
		t.Errorf("the vetoes are %v", vetoes)
	}
	if vetoes := f.Vetoes(rigTime.Add(vetoMemory + time.Second)); len(vetoes) > 0 {
		t.Errorf("after an hour, the vetoes are %v", vetoes)
	}
}
