package fsm

// An event that has an actor notes what a user did. Users decide how many of these there are, so they
// have limits of their own. They never displace a failure, and one user's displace few of the others'.
const (
	maxActivity      = 1000
	maxActorActivity = 250
)

func (e Event) entries() []indexEntry {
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
	s.keepNewestEvents(s.activity(text(actor)), maxActorActivity)
	s.keepNewestEvents(s.activity(allUsers), maxActivity)
}
