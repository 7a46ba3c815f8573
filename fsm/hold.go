package fsm

import (
	"cmp"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/internal/phrase"
)

// Hold protects a snapshot for a client, such as a backup that is reading it or will diff against
// it. A held snapshot is deleted only with DeleteSnapshot.Held, but see overtakesBackup. A hold expires
// unless it is renewed, because its owner may be gone.
type Hold struct {
	Owner string // describes the holder to users; each owner has at most one hold per snapshot
	Until uint64 // expiry on the cluster clock, in microseconds
}

// byUser reports whether the holder is not a backup.
func (h Hold) byUser() bool { return !strings.HasPrefix(h.Owner, phrase.BackupHold) }

const (
	// maxHolds is the maximum number of holds per snapshot.
	maxHolds = 16
	// maxHoldTime is the maximum duration of a hold between renewals, in microseconds.
	maxHoldTime = 10 * 365 * 24 * 3600 * 1_000_000
	// maxEndedHolds is the maximum number of snapshots whose holds one Tick expires.
	maxEndedHolds = 1000
)

// HoldSnapshot adds or renews Owner's hold on the snapshot identified by UUID, or else by Path and
// Name.
type HoldSnapshot struct {
	User  string
	UUID  uuid.UUID
	Path  string // optional with a UUID: the volume that the snapshot must belong to
	Name  string
	Owner string
	Time  uint64 // duration in microseconds
	Clock uint64 // the leader's reading of the cluster clock
}

// ReleaseSnapshot removes a hold. Releasing a missing hold succeeds.
type ReleaseSnapshot struct {
	User  string
	UUID  uuid.UUID
	Path  string // as in HoldSnapshot
	Name  string
	Owner string
}

// held returns the unexpired holds of a snapshot.
func (s *State) held(n Snapshot) []Hold {
	clock := s.Clock()
	return slices.DeleteFunc(slices.Clone(n.Holds), func(h Hold) bool { return h.Until <= clock })
}

// holdEntries returns the index entries by which expired holds are found.
func (n Snapshot) holdEntries() []indexEntry {
	if len(n.Holds) == 0 {
		return nil
	}
	first := slices.MinFunc(n.Holds, func(a, b Hold) int { return cmp.Compare(a.Until, b.Until) })
	id := string(n.UUID[:])
	return []indexEntry{{byHold, "", number(first.Until) + id, id}}
}

// endHolds removes expired holds.
func (s *State) endHolds() {
	clock := s.Clock()
	var ended []uuid.UUID
	s.scan(byHold, "", "", func(key, id []byte) bool {
		if fromNumber(key) > clock {
			return false
		}
		ended = append(ended, uuid.UUID(id))
		return len(ended) < maxEndedHolds
	})
	for _, id := range ended {
		s.tryStep("end the holds of snapshot", id.String(), func() {
			n := s.snapshot(id)
			n.Holds = s.held(n)
			put(s, n)
		})
	}
}

func (c HoldSnapshot) apply(s *State) (any, error) {
	if err := checkHold(c.Owner); err != nil {
		return nil, err
	}
	if c.Time == 0 || c.Time > maxHoldTime {
		return nil, refuse(InvalidArgument, "a hold of %d seconds: must be 1 to %d", c.Time/1_000_000, uint64(maxHoldTime/1_000_000))
	}
	n, err := s.namedSnapshot(c.User, c.UUID, c.Path, c.Name)
	if err != nil {
		return nil, err
	}
	if err := n.checkDone(); err != nil {
		return nil, err
	}
	n.Holds = slices.DeleteFunc(s.held(n), func(h Hold) bool { return h.Owner == c.Owner })
	if len(n.Holds) >= maxHolds {
		return nil, refuse(BadStatus, "snapshot %s of %s has %d other holds, which is the limit", n.Name, n.Path, maxHolds)
	}
	n.Holds = append(n.Holds, Hold{Owner: c.Owner, Until: max(s.Clock(), c.Clock) + c.Time})
	put(s, n)
	return nil, nil
}

// checkHold validates the owner of a hold.
func checkHold(owner string) error {
	if err := checkName(owner); err != nil {
		return refuse(InvalidArgument, "owner %q: %v", owner, err)
	}
	return nil
}

func (c ReleaseSnapshot) apply(s *State) (any, error) {
	if err := checkHold(c.Owner); err != nil {
		return nil, err
	}
	n, err := s.namedSnapshot(c.User, c.UUID, c.Path, c.Name)
	if refusal, ok := err.(*Error); ok && refusal.Kind == NotExist {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	n.Holds = slices.DeleteFunc(s.held(n), func(h Hold) bool { return h.Owner == c.Owner })
	put(s, n)
	return nil, nil
}
