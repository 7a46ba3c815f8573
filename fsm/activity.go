package fsm

// An event that has an actor notes what a user did. Users decide how many of these there are, so they
// have limits of their own. They never displace a failure, and one user's displace few of the others'.
const (
	maxActivity      = 1000
	maxActorActivity = 250
)

// actorEntries returns the entries of e in the index byActor.
func (e Event) actorEntries() []indexEntry {
	if e.Actor == "" {
		return nil
	}
	return []indexEntry{{byActor, allUsers, number(e.Number), ""}, {byActor, text(e.Actor), number(e.Number), ""}}
}

// activity returns the numbers of the events in a group of the index byActor, oldest first.
func (s *State) activity(group string) (numbers []uint64) {
	s.scan(byActor, group, "", func(key, _ []byte) bool {
		numbers = append(numbers, fromNumber(key))
		return true
	})
	return numbers
}

// dropOldActivity applies the limits after an event of actor.
func (s *State) dropOldActivity(actor string) {
	s.limitActivity(text(actor), maxActorActivity)
	s.limitActivity(allUsers, maxActivity)
}

// limitActivity removes the oldest events of a group of the index byActor beyond limit.
func (s *State) limitActivity(group string, limit int) {
	for range s.count(byActor, group) - limit {
		var oldest Event
		s.scan(byActor, group, "", func(key, _ []byte) bool {
			oldest.Number = fromNumber(key)
			return false
		})
		remove(s, oldest)
	}
}

// noteSuccess returns the error of a command, and records the command's note if there is none.
func (s *State) noteSuccess(note *RecordEvents, err error) error {
	if err == nil && note != nil {
		s.recordEvents(note.Actor, note.Events...)
	}
	return err
}
