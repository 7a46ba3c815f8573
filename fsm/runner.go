package fsm

import (
	"cmp"
	"slices"
	"strings"
)

// Runner is the last report of a process that executes the runs of backup jobs.
type Runner struct {
	Name         string
	Time         uint64              // of the report, by the leader's wall clock
	Trouble      string              `json:",omitempty"` // why it cannot read its list of repositories
	Repositories []AllowedRepository `json:",omitempty"`
	Exposed      []string            `json:",omitempty"` // set from ReportRunner.Exposed
}

// AllowedRepository is a repository that root has allowed a runner to use.
type AllowedRepository struct {
	Location string
	ID       string `json:",omitempty"` // empty if the runner cannot open it
	MinKeep  string `json:",omitempty"` // the minimum retention; the runner enforces it
	Trouble  string `json:",omitempty"` // why the runner cannot open it

	// MinExpiry is the least number of seconds after which the runner lets the backups of a deleted volume expire,
	// or 0 if it never does. It is nil if the runner has not reported that.
	MinExpiry *uint64 `json:",omitempty"`
}

const (
	// MaxAllowed is the number of repositories that a runner can report.
	MaxAllowed = 16

	maxRunners = 64
	// runnerSilence is how long a report counts, in microseconds.
	runnerSilence = 90 * 1_000_000
)

func (Runner) table() string         { return "runners" }
func (r Runner) key() []byte         { return []byte(r.Name) }
func (Runner) entries() []indexEntry { return nil }

// Alive reports whether the runner has reported recently.
func (r Runner) Alive(now uint64) bool { return distance(r.Time, now) < runnerSilence }

// Runners lists the runners by name. Some may no longer be alive.
func (s *State) Runners() []Runner { return all[Runner](s) }

// ReportRunner records the report of a runner, and drops those that no longer count.
type ReportRunner struct {
	Runner  Runner
	Exposed string `json:",omitempty" since:"8,drop"` // its files with secrets that other users can read, one on each line
}

func (c ReportRunner) apply(s *State) (any, error) {
	r := c.Runner
	if err := checkName(r.Name); err != nil {
		return nil, refuse(InvalidArgument, "runner %.64q: %v", r.Name, err)
	}
	if len(r.Repositories) > MaxAllowed {
		return nil, refuse(InvalidArgument, "%d repositories: at most %d are allowed", len(r.Repositories), MaxAllowed)
	}
	others := slices.DeleteFunc(s.Runners(), func(other Runner) bool { return other.Name == r.Name })
	slices.SortStableFunc(others, func(a, b Runner) int { return cmp.Compare(b.Time, a.Time) })
	for i, other := range others {
		if !other.Alive(r.Time) || i+1 >= maxRunners {
			remove(s, other)
		}
	}
	r.Trouble = clip(r.Trouble)
	r.Exposed = strings.FieldsFunc(clip(c.Exposed), func(r rune) bool { return r == '\n' })
	put(s, r)
	return nil, nil
}

// withoutMinExpiries returns c as the formats before 18 know it.
func (c ReportRunner) withoutMinExpiries() ReportRunner {
	c.Runner.Repositories = slices.Clone(c.Runner.Repositories)
	for i := range c.Runner.Repositories {
		c.Runner.Repositories[i].MinExpiry = nil
	}
	return c
}
