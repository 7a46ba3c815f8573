package chunk

import "cmp"

// Position identifies an entry in a copyset's history. The zero value is the empty history.
type Position struct {
	Epoch Epoch // in which the entry was ordered
	LSN   LSN
}

// Behind reports whether a history that ends at p cannot contain the entry at other.
func (p Position) Behind(other Position) bool { return p.Epoch < other.Epoch || p.LSN < other.LSN }

// After reports whether p is more recent than other.
func (p Position) After(other Position) bool {
	return cmp.Or(cmp.Compare(p.Epoch, other.Epoch), cmp.Compare(p.LSN, other.LSN)) > 0
}

// Later returns the more recent of two positions.
func (p Position) Later(other Position) Position {
	if other.After(p) {
		return other
	}
	return p
}

// Attachment returns the largest attachment ID in the copyset's tokens.
func (s CopysetState) Attachment() (largest uint64) {
	for _, token := range s.Tokens {
		largest = max(largest, token.Attachment)
	}
	return largest
}
