package listener

import (
	"net/http"
	"testing"
)

func TestLongestIdleConnectionMakesRoom(t *testing.T) {
	t.Parallel()
	l := listen(t, 3)
	dial(t, l)
	busy := accept(t, l)
	dial(t, l)
	recent := accept(t, l)
	client := dial(t, l)
	longest := accept(t, l)

	for _, conn := range []*Conn{busy, longest, recent} {
		TrackIdle(conn, http.StateIdle)
	}
	TrackIdle(busy, http.StateActive)
	dial(t, l)
	accept(t, l)

	if receives(t, client) || !longest.Stale() {
		t.Error("the longest idle connection can still carry a request")
	}
	if busy.Stale() || recent.Stale() {
		t.Errorf("closed the busy connection: %t; the other idle one: %t", busy.Stale(), recent.Stale())
	}
}
