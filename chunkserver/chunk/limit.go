package chunk

// Limit is a volume's rate limit. It applies to the sum of the volume's clients on one gateway. A
// zero rate means unlimited.
type Limit struct {
	IOPS      uint64 `json:",omitempty"` // operations per second
	Bandwidth uint64 `json:",omitempty"` // bytes read and written per second
	Burst     uint64 `json:",omitempty"` // seconds of unused allowance that an idle volume can accumulate
}
