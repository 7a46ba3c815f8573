package nbdrelay

import "time"

// maxProofAge is how long an acknowledged write proves that the disk is attached.
const maxProofAge = time.Second

// A flushProof lets the relay answer a flush without a round trip.
//
// A gateway acknowledges a write only when it is durable, so a flush has nothing to store. But a flush also fails if the
// disk has lost its attachment. A write that has just succeeded on this connection proves the opposite.
//
// Each flush uses up the proof. So the second of two flushes in a row always reaches the gateway.
type flushProof struct {
	acknowledged time.Time // of the latest write since the last flush; zero if there is none
	failed       bool      // a write of this connection has failed
}

// recordWrite must be called before the client gets the reply to a write.
func (p *flushProof) recordWrite(failed bool) {
	p.acknowledged = time.Now()
	p.failed = p.failed || failed
}

// use records a flush, and reports whether the relay may answer it.
func (p *flushProof) use() bool {
	isRecent := !p.acknowledged.IsZero() && time.Since(p.acknowledged) <= maxProofAge
	p.acknowledged = time.Time{}
	return isRecent && !p.failed
}
