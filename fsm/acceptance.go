package fsm

// An operator can restore the wrong source. Its views lack the later snapshots, so a purge would free their data. Its
// liveness records and its writers would mislead a restore of the right source, too. A restore therefore leaves the
// state unaccepted, until an administrator applies [AcceptRestoredAccess]. No timer does that.
//
// Until then, the drives get only new epochs, fences and rebuilt replicas. Each later restore supersedes those (see
// package fleet). The state prevents all other changes in three ways:
//
//   - [FSM.Admit] refuses each command, unless the command is known to be harmless. So a new command waits by default.
//   - The restore replaces the writers that the source knows with placeholders, which the leader fences.
//   - A Tick expires nothing.
//
// The leader's duties wait by default too (see package coordinator).

// acceptanceFormat is the first format in which a restore waits for its acceptance.
const acceptanceFormat = 17

// keyUnaccepted has the LastChange of the restore's source, from the restore until its acceptance.
var keyUnaccepted = []byte("unaccepted")

// ErrUnaccepted is the refusal of a request that must wait for the acceptance.
var ErrUnaccepted error = refuse(Unaccepted, "the metadata was restored, and the cluster changes nothing until an administrator accepts that with %s", AcceptCommand)

// A LastChange says how recent a source of a restore is.
type LastChange struct {
	Entry uint64 // the index of the last command

	// Time is in microseconds since the epoch, or 0 if it is unknown. It can be some seconds before the last command,
	// because most commands record no time.
	Time uint64
}

// Unaccepted reports whether the state is restored, and waits for its acceptance.
func (s *State) Unaccepted() bool { return s.bucket(bucketMeta).Get(keyUnaccepted) != nil }

// LastChange returns how recent the state is. An unaccepted state is as recent as its source, so that it never looks
// newer than a better source. For any other state, LastChange reads all volumes and snapshots.
func (s *State) LastChange() LastChange {
	if source, unaccepted := lookUp[LastChange](s.bucket(bucketMeta), keyUnaccepted); unaccepted {
		return source
	}

	last := LastChange{Entry: s.Last().Index, Time: s.LastTick()}
	for v := range recordsFrom[Volume](s, nil) {
		last.Time = max(last.Time, v.Time)
	}
	for n := range recordsFrom[Snapshot](s, nil) {
		last.Time = max(last.Time, n.Time)
	}
	return last
}

// awaitAcceptance makes the state unaccepted.
func (s *State) awaitAcceptance(source LastChange) {
	if s.Format() >= acceptanceFormat {
		putMeta(s, keyUnaccepted, source)
	}
}

// AcceptedRevival returns the Time of the last earlier restore that the source of this one knows to have been accepted, or 0.
func (s *State) AcceptedRevival() uint64 { return s.meta(metaAccepted) }

// rememberAcceptance records the state's last restore, if it was accepted, before another one replaces it.
func (s *State) rememberAcceptance() {
	accepted := s.Revived() > 0 && !s.Unaccepted()
	if accepted && s.Format() >= 18 {
		s.setMeta(metaAccepted, s.Revived())
	}
}

// CheckAccepted returns ErrUnaccepted if c must wait for the acceptance.
func (s *State) CheckAccepted(c Command) error {
	if s.Unaccepted() && !s.isHarmless(c) {
		return ErrUnaccepted
	}
	return nil
}

// isHarmless reports whether c may run before the acceptance.
func (s *State) isHarmless(c Command) bool {
	switch c := c.(type) {
	case Once:
		return s.isHarmless(c.Command)
	case Attach:
		return c.ReadOnly
	case Reattach:
		return c.ReadOnly
	case Reserve:
		return c.ReadOnly || c.Snapshot != ""
	case Claim:
		r, _ := load[Reservation](s, c.Reservation[:])
		return r.ReadOnly
	case AcceptLoss:
		return !c.Confirm // it only reports
	case SetPool:
		return !c.Confirm // a restored pool then removes no replica
	case RetireNode:
		return c.Dead // a successor may need its place among the servers
	}
	return has(c, harmless)
}
