package supervisor

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/internal/vip"
)

// conditions returns all conditions of a machine that may hold the address.
func conditions() (all []condition) {
	for rank := range vip.MaxServers {
		for bits := range 1 << 4 {
			all = append(all, condition{rank: rank, answers: true, holds: bits&1 != 0, ready: bits&2 != 0, yield: bits&4 != 0, isolated: bits&8 != 0})
		}
	}
	return all
}

func priorityOf(c condition) int {
	priority, _ := c.priority()
	return priority
}

func TestOnlyAReadyPeerSucceedsAnUnreadyHolder(t *testing.T) {
	for _, holder := range conditions() {
		for _, peer := range conditions() {
			if !holder.holds || peer.holds {
				continue
			}
			if takes := priorityOf(peer) >= priorityOf(holder); takes != (peer.ready && !holder.ready) {
				t.Fatalf("%+v takes the address from %+v: %v", peer, holder, takes)
			}
		}
	}
}

func TestPrioritiesFollowTheRanks(t *testing.T) {
	for _, c := range conditions() {
		if p := priorityOf(c); p <= basePriority || p > 254 {
			t.Errorf("%+v has the priority %d", c, p)
		}

		earlier := c
		earlier.rank--
		if !c.holds && c.rank > 0 && priorityOf(earlier) <= priorityOf(c) {
			t.Errorf("%+v does not follow the previous rank", c)
		}
	}
}

func TestSilentNode(t *testing.T) {
	for c, claims := range map[condition]bool{
		{holds: true, silence: time.Minute}: true, // the node restarts
		{holds: true, silence: time.Hour}:   false,
		{silence: time.Minute}:              false,
		{wait: true}:                        false,
		{holds: true, wait: true}:           true,
	} {
		c.answers, c.ready = true, true
		if got := priorityOf(c) != priorityNone; got != claims {
			t.Errorf("%+v may have the address: %v", c, got)
		}
	}
}

func TestHAProxyDoesNotAnswer(t *testing.T) {
	for c, want := range map[condition]int{
		{holds: true, runs: true}:                     priorityUnreadyHolder,
		{holds: true, runs: true, ready: true}:        priorityUnreadyHolder, // a check counts for longer than a reply
		{holds: true}:                                 priorityNone,
		{holds: true, runs: true, drained: true}:      priorityNone,
		{holds: true, runs: true, silence: time.Hour}: priorityNone,
		{runs: true, ready: true}:                     priorityNone,
	} {
		if got, fault := c.priority(); got != want || fault == "" {
			t.Errorf("%+v has the priority %d, want %d; its fault is %q", c, got, want, fault)
		}
	}
}
