package client

// Link summarizes a chunkserver's last eight probes of the network to another machine.
type Link struct {
	To     uint64 // the chunkserver that was probed
	Silent uint64 `json:",omitempty"` // microseconds since it answered a ping; 0 if it does not answer
	Stalls int    `json:",omitempty"` // consecutive probes in which small packets arrived, but large ones did not

	Settled bool    `json:",omitempty"` // there are eight measurements
	Lossy   bool    `json:",omitempty"` // most of eight lost packets, although they met no queue
	Loss    float64 `json:",omitempty"` // fraction of the packets that were lost
	Rate    uint64  `json:",omitempty"` // best throughput in bytes per second; 0 unless Settled, or if the distance limits it
	Queued  bool    `json:",omitempty"` // most probes waited behind other traffic

	// Traffic is the recent peak of the probing machine's busiest interface, in bytes per second.
	Traffic uint64 `json:",omitempty"`
}
