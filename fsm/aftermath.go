package fsm

import (
	"maps"
	"slices"
)

// aftermathFormat is the first format in which a restore records its aftermath.
const aftermathFormat = 18

// An aftermath records what restores have removed or changed, so that doctor and the acceptance can name it.
// It grants nothing: only the operator can bring a server or the address back.
type aftermath struct {
	// Servers has the sorted IDs of the members that a restore has dropped, and that have not joined since.
	Servers []string `json:",omitempty"`

	// Address is the setting that a restore has removed, without its tokens. It stays while the cluster has a new
	// address, because the operator's command undoes an address that does not work.
	Address Address `json:",omitzero"`

	// EventsAfter is the number of the last event before the restore.
	EventsAfter uint64 `json:",omitempty"`
}

var keyAftermath = []byte("aftermath")

func (s *State) aftermath() (a aftermath, recorded bool) {
	return lookUp[aftermath](s.bucket(bucketMeta), keyAftermath)
}

func (s *State) putAftermath(a aftermath) { putMeta(s, keyAftermath, a) }

// recordAftermath must precede the changes of a restore. The source may itself be restored, so the record keeps
// the earlier items that still apply.
func (s *State) recordAftermath() {
	if s.Format() < aftermathFormat {
		return
	}
	a, recorded := s.aftermath()

	servers := slices.AppendSeq(slices.Clone(a.Servers), maps.Keys(s.Servers()))
	slices.Sort(servers)
	a.Servers = slices.Compact(servers)

	if address := s.Address(); address.IP.IsValid() {
		for i := range address.Clients {
			address.Clients[i].Tokens = nil
		}
		a.Address = address
	}

	continuesRestore := recorded && s.Unaccepted()
	if !continuesRestore {
		a.EventsAfter = s.LastEvent()
	}
	s.putAftermath(a)
}

// DroppedServers returns the IDs of the members that a restore has dropped, and that have not joined since. For a moment
// after a restore, they include the restored server itself.
func (s *State) DroppedServers() []string {
	a, _ := s.aftermath()
	return slices.Clone(a.Servers)
}

// forgetDroppedServers removes the servers that are members again from the record.
func (s *State) forgetDroppedServers(isMember func(id string) bool) {
	if a, _ := s.aftermath(); slices.ContainsFunc(a.Servers, isMember) {
		a.Servers = slices.DeleteFunc(slices.Clone(a.Servers), isMember)
		s.putAftermath(a)
	}
}

// RemovedAddress returns the address that a restore has removed, until the operator sets or removes the cluster's
// address. It omits the clients of users that are being deleted, because [AllowClient] would refuse them.
func (s *State) RemovedAddress() (removed Address, found bool) {
	a, _ := s.aftermath()
	if !a.Address.IP.IsValid() || s.Address().IP.IsValid() {
		return Address{}, false
	}

	removed = a.Address
	removed.Clients = slices.DeleteFunc(slices.Clone(removed.Clients), func(c PlainClient) bool { return s.BeingDeleted(c.User) })
	return removed, true
}

func (s *State) forgetRemovedAddress() {
	if a, _ := s.aftermath(); a.Address.IP.IsValid() {
		a.Address = Address{}
		s.putAftermath(a)
	}
}

// RestoreEvents returns the warnings in which an unaccepted restore has named its own changes, oldest first. They list
// the clones that have lost their expiry, and the users whose deletion was canceled.
func (s *State) RestoreEvents() (events []Event) {
	a, recorded := s.aftermath()
	if !recorded || !s.Unaccepted() {
		return nil
	}

	for e := range recordsFrom[Event](s, Event{Number: a.EventsAfter + 1}.key()) {
		isOfRestore := e.Key == expiryEventKey || e.Key == userDeletionEventKey
		if isOfRestore && e.Severity == Warning {
			events = append(events, e)
		}
	}
	return events
}
