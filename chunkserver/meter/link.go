package meter

// Link summarizes a chunkserver's last probes of the network to another machine. client.Link documents
// the fields.
type Link struct {
	To      uint64
	Silent  uint64  `json:",omitempty"`
	Stalls  int     `json:",omitempty"`
	Settled bool    `json:",omitempty"`
	Lossy   bool    `json:",omitempty"`
	Loss    float64 `json:",omitempty"`
	Rate    uint64  `json:",omitempty"`
	Queued  bool    `json:",omitempty"`
	Traffic uint64  `json:",omitempty"`
}
