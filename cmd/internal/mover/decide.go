package mover

import "time"

// shortRound is the duration of a round after which the writer is paused. A pause cannot hold a round above
// longRound.
const (
	shortRound = time.Second
	longRound  = 4 * time.Second
)

// A roundCost is the duration of a round, and the bytes that it has copied and compared.
type roundCost struct {
	took  time.Duration
	bytes uint64
}

// rate returns the bytes per second.
func (r roundCost) rate() uint64 { return uint64(float64(r.bytes) / r.took.Seconds()) }

// A decision is what the mover does after a round.
type decision int

const (
	copyAgain   decision = iota
	slowWriter           // throttle the writer, and copy another round
	pauseWriter          // pause the writer, and copy the last round
	giveUp               // the writer stays ahead of the copy
)

// decide chooses what follows the last round. previous is the duration of the round before it, or 0 if the two
// are not comparable.
func decide(last roundCost, previous time.Duration, mayThrottle bool) decision {
	switch {
	case last.took <= shortRound:
		return pauseWriter
	case previous == 0, last.took < previous*3/4: // the copy may still be catching up
		return copyAgain
	case last.took <= 2*shortRound, last.bytes <= pieceSize: // a slower writer would gain little
		return pauseWriter
	case mayThrottle:
		return slowWriter
	case last.took <= longRound:
		return pauseWriter
	}
	return giveUp
}
