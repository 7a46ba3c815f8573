package doctor

import (
	"errors"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestRestoreBeforeABugNeedsAllVoters(t *testing.T) {
	t.Parallel()
	stopped := client.ServerDamage{Server: "s1", Address: "m1:5555", Dir: "/data/server", Fault: "probable bug", Entry: 42, Command: "Tick"}
	all := stopped
	all.AllVoters = true
	replayed := stopped
	replayed.Replayed = true
	down := errors.New("connection refused")
	survivor := &NoLeader{client.QuorumReply{Server: "s3", Address: "m3:5555", Reached: 1, Isolated: true, Unreachable: []client.UnreachableServer{
		{ID: "s1", Address: "m1:5555", Damage: &stopped}, {ID: "s2", Address: "m2:5555", Damage: &stopped},
	}}}

	for name, c := range map[string]struct {
		evidence Evidence
		restores bool
	}{
		"all voters":       {Evidence{Refusal: down, Damaged: []client.ServerDamage{all}}, true},
		"only this server": {Evidence{Refusal: down, Damaged: []client.ServerDamage{stopped}}, false},
		"an old entry":     {Evidence{Refusal: down, Damaged: []client.ServerDamage{replayed}}, false},
		"one has returned": {Evidence{Refusal: down, Damaged: []client.ServerDamage{all}, Asked: []Asked{{Address: "m2:5555"}}}, false},
		"one still runs":   {Evidence{Refusal: survivor}, false},
	} {
		var text string
		for _, f := range Judge(&c.evidence) {
			if strings.Contains(f.What, "log entry 42 (Tick)") {
				text = strings.Join(append(f.Steps(), f.What, f.Why), "\n")
			}
		}

		fixComesFirst := strings.HasPrefix(text, installFix.Hint)
		restores := strings.Contains(text, "cluster restore")
		if !fixComesFirst || restores != c.restores || restores && !strings.Contains(text, "--before-entry 42") || strings.Contains(text, "damage") {
			t.Errorf("%s:\n%s", name, text)
		}
	}
}
