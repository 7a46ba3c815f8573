package wire

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"
)

func TestSeekLeader(t *testing.T) {
	t.Parallel()
	down := errors.New("down")
	notLeader := func(leader string) error { return &remoteError{leader, ErrNotLeader} }
	for name, c := range map[string]struct {
		named  []string
		errs   map[string]error // of calls; nil: leads
		called []string
		found  bool
	}{
		"leads":                      {nil, map[string]error{"a": nil}, []string{"a"}, true},
		"next":                       {nil, map[string]error{"a": down, "b": nil}, []string{"a", "b"}, true},
		"named by another":           {nil, map[string]error{"a": notLeader("c"), "c": nil}, []string{"a", "c"}, true},
		"named in a circle":          {nil, map[string]error{"a": notLeader("b"), "b": notLeader("a")}, []string{"a", "b"}, false},
		"named by a leader":          {[]string{"d"}, map[string]error{"d": nil}, []string{"d"}, true},
		"those it named are gone":    {[]string{"d", "b"}, map[string]error{"d": down, "b": down, "a": nil}, []string{"d", "b", "a"}, true},
		"no server":                  {nil, map[string]error{"a": down, "b": down}, []string{"a", "b"}, false},
		"the leader says it stopped": {nil, map[string]error{"a": notLeader(""), "b": nil}, []string{"a", "b"}, true},
	} {
		s := NewServers([]string{"a", "b"})
		s.Learn(Heard{Servers: c.named})
		var called []string
		found, err := s.Seek(func(address string) (bool, error) {
			called = append(called, address)
			err, known := c.errs[address]
			if !known {
				err = fmt.Errorf("%s was not to be called", address)
			}
			return err == nil, err
		})
		if found != c.found || (err == nil) != found || !slices.Equal(called, c.called) {
			t.Errorf("%s: called %q, found %v, %v", name, called, found, err)
		}
	}
}

// Logs say that there is no leader at first, after each new loss, and now and then.
func TestAMissingLeaderIsToldSeldom(t *testing.T) {
	t.Parallel()
	s, now := NewServers([]string{"a"}), time.Now()
	told := func(after time.Duration, want slog.Level) {
		t.Helper()
		now = now.Add(after)
		if got := s.Told(now); got != want {
			t.Errorf("told at level %v, want %v", got, want)
		}
	}
	told(0, slog.LevelInfo)
	told(time.Second, slog.LevelDebug)
	s.Seek(func(string) (bool, error) { return false, errors.New("down") })
	told(time.Second, slog.LevelDebug)
	told(time.Minute, slog.LevelInfo)
	told(time.Second, slog.LevelDebug)
	s.Seek(func(string) (bool, error) { return true, nil })
	told(time.Second, slog.LevelInfo)
	told(time.Second, slog.LevelDebug)
}

// A leader that is lost may be paused, and then costs as much time as a call may
// take. So the others are called first, whom they name or not.
func TestSeekCallsTheLostLeaderLast(t *testing.T) {
	t.Parallel()
	s := NewServers([]string{"a", "b", "c"})
	var called []string
	seek := func(leader string, others error) {
		called = nil
		s.Seek(func(address string) (bool, error) {
			called = append(called, address)
			if address == leader {
				return true, nil
			}
			return false, others
		})
	}
	down := errors.New("down")
	for _, c := range []struct {
		leader string
		others error
		want   []string
	}{
		{"a", down, []string{"a"}},
		{"c", down, []string{"b", "c"}},
		{"no server", down, []string{"a", "b", "c"}},
		{"c", &remoteError{"c", ErrNotLeader}, []string{"a", "b", "c"}}, // they may not know yet that it is lost
		{"b", &remoteError{"b", ErrNotLeader}, []string{"a", "b"}},
	} {
		seek(c.leader, c.others)
		if !slices.Equal(called, c.want) {
			t.Errorf("called %q to find %s, want %q", called, c.leader, c.want)
		}
	}
}
