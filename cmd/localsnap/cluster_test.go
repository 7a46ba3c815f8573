package main

import (
	"fmt"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
)

func TestAwaited(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		voters, away int
		waits        bool
	}{{1, 0, false}, {2, 1, true}, {3, 0, false}, {3, 1, true}, {4, 1, false}, {5, 1, false}, {5, 2, true}} {
		servers := []client.Server{{ID: "new", Role: client.ServerJoining}}
		var away []string
		for i := range test.voters {
			s := client.Server{ID: fmt.Sprint("s", i), Role: client.ServerVoter, Connected: i >= test.away}
			servers = append(servers, s)
			if !s.Connected && test.waits {
				away = append(away, s.ID)
			}
		}
		if got := awaited(servers); !slices.Equal(got, away) {
			t.Errorf("%d voters, of which %d are away: waits for %v, want %v", test.voters, test.away, got, away)
		}
	}
}

// A distinct exit code lets a supervisor avoid restarting a removed server.
func TestExitCodeOfAServerThatHasLeft(t *testing.T) {
	t.Parallel()
	if code := exitCode(fmt.Errorf("server s1: %w", cluster.ErrExpelled)); code != exitExpelled {
		t.Errorf("exit code %d", code)
	}
}
