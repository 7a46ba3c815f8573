package netpath

import (
	"net/netip"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
)

// A trial is a peer with two storage addresses, in virtual time. Its paths are named m, a and b.
type trial struct {
	*peer
	t   *testing.T
	now time.Time
}

const pathNames = "mab"

func newTrial(t *testing.T) *trial {
	p := newPeer(address.HostPort{Host: "192.0.2.2", Port: 5555})
	p.setAddresses([]netip.Addr{netip.MustParseAddr("10.0.1.2"), netip.MustParseAddr("10.0.2.2")})
	return &trial{p, t, time.Unix(1e9, 0)}
}

// run runs rounds in which only the named paths answer.
func (tr *trial) run(d time.Duration, answering string) {
	for range d / roundTime {
		for i, path := range tr.paths {
			for _, name := range []byte(answering) {
				path.answered = path.answered || name == pathNames[i]
			}
		}
		tr.now = tr.now.Add(roundTime)
		tr.judge(tr.now)
	}
}

// uses requires the paths of the control connections and of the data.
func (tr *trial) uses(want string) {
	tr.t.Helper()
	got := ""
	for _, chosen := range tr.chosen {
		for i, path := range tr.paths {
			if path == chosen {
				got += pathNames[i : i+1]
			}
		}
	}
	if got != want {
		tr.t.Fatalf("uses %s, want %s", got, want)
	}
}

func TestSwitchAndReturn(t *testing.T) {
	tr := newTrial(t)
	tr.run(roundTime, "ma")
	tr.uses("ma")
	tr.run(3*roundTime, "m")
	tr.uses("ma")
	tr.run(roundTime, "m")
	tr.uses("mm")
	tr.run(minHold, "ma")
	tr.uses("mm")
	tr.run(roundTime, "ma")
	tr.uses("ma")
	tr.run(time.Second, "a")
	tr.uses("aa")
	tr.run(minHold+roundTime, "ma")
	tr.uses("ma")
}

func TestFlappingLengthensHold(t *testing.T) {
	tr := newTrial(t)
	for range 3 {
		tr.run(time.Second, "ma")
		tr.run(time.Second, "m")
	}
	tr.run(minHold+2*holdStep, "ma")
	tr.uses("mm")
	tr.run(flapMemory, "ma")
	tr.run(time.Second, "m")
	tr.run(minHold+roundTime, "ma")
	tr.uses("ma")
}

func TestUnstablePathIsBetterThanNone(t *testing.T) {
	tr := newTrial(t)
	tr.run(time.Second, "ma")
	tr.run(time.Second, "m")
	tr.run(time.Second, "a")
	tr.uses("aa")
}

func TestOtherStorageAddressComesFirst(t *testing.T) {
	tr := newTrial(t)
	tr.run(time.Second, "mab")
	tr.run(time.Second, "mb")
	tr.uses("mb")
	tr.run(2*minHold, "mab")
	tr.uses("mb")
}

// A peer that pauses causes no switch, even if its paths answer in different rounds afterward.
func TestSilenceCausesNoSwitch(t *testing.T) {
	tr := newTrial(t)
	tr.run(time.Second, "ma")
	tr.run(time.Hour, "")
	if paths := tr.report(); len(paths) > 0 {
		t.Errorf("a silent peer has the paths %v", paths)
	}
	tr.run(2*roundTime, "m")
	tr.uses("ma")
	tr.run(time.Minute, "m") // a machine boots, and one link comes up late
	tr.run(roundTime, "ma")
	tr.uses("ma")
}

func TestUnreachedAddressIsNoPath(t *testing.T) {
	tr := newTrial(t)
	tr.run(time.Minute, "mb")
	if paths := tr.report(); len(paths) != 2 || !paths[1].Data || paths[1].Address != "10.0.2.2" || tr.onFallback() {
		t.Errorf("the paths are %v", paths)
	}
}

func TestIsolation(t *testing.T) {
	for _, tt := range []struct {
		name      string
		answering []string // for each peer
		delivers  bool     // a witness or a client machine acknowledges data
		want      bool
	}{
		{"no fault", []string{"ma", "ma"}, false, false},
		{"one peer has lost the LAN", []string{"a", "ma"}, false, false},
		{"all peers are down", []string{"", ""}, false, false},
		{"this node has lost it", []string{"a", "a"}, false, true},
		{"it passes only small packets", []string{"a", "a"}, true, true},
		{"the only peer has lost it", []string{"a"}, true, false},
		{"this node has lost it, and has one peer", []string{"a"}, false, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var w lanWatch
			var trials []*trial
			var peers []*peer
			for range tt.answering {
				trials = append(trials, newTrial(t))
				peers = append(peers, trials[len(trials)-1].peer)
			}
			var delivered time.Time
			run := func(d time.Duration, fault bool) (isolated bool) {
				for range d / roundTime {
					for i, tr := range trials {
						tr.run(roundTime, map[bool]string{false: "ma", true: tt.answering[i]}[fault])
					}
					if !fault || tt.delivers {
						delivered = trials[0].now
					}
					isolated = w.isolated(trials[0].now, peers, func(time.Time) time.Time { return delivered })
				}
				return isolated
			}
			if run(time.Second, false) || run(time.Second, true) != tt.want {
				t.Fatalf("isolated is not %t", tt.want)
			}
			if run(minHold/2, false) != tt.want || run(minHold, false) {
				t.Error("the verdict does not last until the path is stable")
			}
		})
	}
}

// When its path fails, a connection takes a stable path of the other kind before one that has just failed too.
func TestStabilityCountsMoreThanPreference(t *testing.T) {
	tr := newTrial(t)
	tr.run(time.Second, "mab")
	tr.run(time.Second, "ma")
	tr.run(time.Second, "mb")
	tr.uses("mm")
}
