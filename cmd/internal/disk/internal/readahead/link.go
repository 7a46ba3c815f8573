package readahead

import "time"

// maxTripBytes is what the cache's fetches can carry in one round trip.
const maxTripBytes = maxFetches * BlockSize

// A link measures the path to the server, as BBR does. Queues only ever make a read slower. So the fastest read gives
// the round-trip time, and the most data that has arrived during one read gives the rate.
type link struct {
	received  int64         // the bytes of all successful reads
	roundTrip time.Duration // zero before the first read
	rate      float64       // in bytes per second
}

// A Trip is the state of the link when a read was sent.
type Trip struct {
	began    time.Time
	received int64
}

func (l *link) begin() Trip { return Trip{time.Now(), l.received} }

// end records the reply to a read of n bytes.
func (l *link) end(t Trip, n int64) {
	l.received += n
	elapsed := max(time.Since(t.began), time.Microsecond)

	if l.roundTrip == 0 || elapsed < l.roundTrip {
		l.roundTrip = elapsed
	}
	l.rate = max(l.rate, float64(l.received-t.received)/elapsed.Seconds())
}

// tripValue returns how many fetched bytes cost as much as one missed read. By the link's time alone, that would be
// tripBytes. But a fetch also takes the link and the servers from other jobs, so its bytes count twice.
func (l *link) tripValue() int64 { return l.tripBytes() / 2 }

// tripBytes returns the bytes that the link carries in the time of one round trip. It is at least a block, so that
// there are fetches by which a new link can show its rate.
func (l *link) tripBytes() int64 {
	carried := int64(l.rate * l.roundTrip.Seconds())
	return min(max(carried, BlockSize), maxTripBytes)
}
