package wire

import "time"

// Demand is a gateway's report about a volume that waits for its drives. Work is measured in bytes, with a fixed
// addition for each request.
type Demand struct {
	Client   uint64        // a random number that identifies the open volume
	Wanted   float64       // the work that the volume would keep in flight without a limit
	InFlight float64       // the work that it keeps in flight
	Latency  time.Duration // of its requests
	Slowdown float64       // Latency, divided by the latency that the volume can expect beside others
}

// Rival is the reply to Demand. It describes the waiting volume that limits the caller most. Wanted and Slowdown are
// 0 if there is none.
type Rival struct {
	Wanted   float64
	Slowdown float64
	Target   time.Duration // the latency that a small request can expect of this drive beside other volumes
	// JournalTarget replaces Target for the writes that wait only for a journal device. It is 0 if the journal is on
	// the drive.
	JournalTarget time.Duration `json:",omitempty"`
}
