package fsm

import (
	"fmt"
	"strings"
	"testing"
)

func TestReservationsHaveALimit(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/v", Size: gib})
	reader := func(n int) Reserve {
		return Reserve{User: "ann", Path: "/v", ReadOnly: true, Machine: "m", Device: fmt.Sprint(n), UUID: id(uint64(n + 1))}
	}
	var log []LogEntry
	for n := range maxReservations {
		log = append(log, LogEntry{Index: f.Applied() + 1 + uint64(n), Data: Encode(reader(n), Format)})
	}
	for n, r := range f.Apply(log) {
		if r.Err != nil {
			t.Fatalf("disk %d: %v", n+1, r.Err)
		}
	}
	refused(t, f, reader(maxReservations), Occupied)
	do(t, f, reader(0)) // which it has
	do(t, f, Unreserve{User: "ann", UUID: id(1)}, reader(maxReservations))
}

// The error for an interrupted restore advises repeating or aborting it, not a takeover.
func TestInterruptedRestoreAdvice(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/v", Size: gib},
		Reserve{User: "ann", Path: "/v", Machine: "m", Device: "d", UUID: id(1)}, MarkVolume{User: "ann", Reservation: id(1), Mark: Restoring})
	_, err := apply(t, f, Delete{User: "ann", Path: "/v"})
	if kind(t, err) != Reserved || !strings.Contains(err.Error(), "localsnap reservation delete disk:"+id(1).String()) {
		t.Errorf("error %v", err)
	}
}

// Listing a user's reservations does not read other users' records, including those from before
// format 5.
func TestReservationsOfOneUser(t *testing.T) { // not beside others, whose allocations would count
	f := open(t)
	do(t, f, Upgrade{Format: 4})
	reserve := func(user string, n uint64) {
		path := fmt.Sprintf("/%d", n)
		do(t, f, CreateVolume{User: user, Path: path, Size: gib}, Reserve{User: user, Path: path, Machine: "m", Device: path, UUID: id(n)})
	}
	cost := func() float64 {
		var allocations float64
		f.View(func(s *State) error {
			allocations = testing.AllocsPerRun(1, func() {
				if own, total, err := s.Reservations(ReservationFilter{User: "ann"}, Page{Limit: 10}); len(own) != 2 || total != 2 || err != nil {
					t.Fatalf("ann has reserved %+v, %d in all, %v", own, total, err)
				}
			})
			return nil
		})
		return allocations
	}
	reserve("ann", 1)
	do(t, f, Upgrade{Format: Format})
	reserve("ann", 2)
	alone := cost()
	for n := range uint64(100) {
		reserve("bob", 3+n)
	}
	if crowded := cost(); crowded > alone+50 {
		t.Errorf("a list of two reservations takes %v allocations, and %v beside a hundred of others", alone, crowded)
	}
}
