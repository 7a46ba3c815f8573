package backup

import (
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/klauspost/compress/zstd"
)

// A few bytes of zstd can expand to gigabytes, and any file in a repository may be foreign or corrupt.
// Each kind of object therefore has a limit, which applies before memory is allocated.
const (
	// maxPiece holds a data piece, or the largest block list, which has about 25 MB.
	maxPiece = 32 << 20
	// maxContent bounds every object. Only catalogs may reach it regardless of their stored size.
	maxContent = 64 << 20
	// maxHeader holds the JSON of a manifest, pin, lock or deletion record, with every character escaped.
	maxHeader = 64 << 10
	// maxRecord holds a departure, or a page of the ledger with 400,000 entries.
	maxRecord = 8 << 20
	// maxRatio bounds the rest of a manifest, a pin or the ledger's index. That consists of distinct hashes, which compress to
	// a third at best. A command that holds all manifests thus needs memory in proportion to their files.
	maxRatio = 8
)

// contentLimit returns the largest valid content of an object that is stored in size bytes.
func contentLimit(object string, size int) int {
	switch path.Dir(path.Dir(object)) {
	case pieces:
		return maxPiece
	case catalogs:
		return maxContent
	}
	if object == ledgerIndex {
		return min(maxRecord+maxRatio*size, maxContent)
	}
	if top, _, _ := strings.Cut(object, "/"); top == ledger || top == departures {
		return maxRecord
	}
	return min(maxHeader+maxRatio*size, maxContent)
}

// decompress returns the content of data, or an error if that exceeds limit bytes.
func (r *Repository) decompress(data []byte, limit int) ([]byte, error) {
	const slack = 16       // spare capacity that lets the decoder copy whole words
	const undeclared = 256 // the encoder omits a size below this one
	size := uint64(undeclared)
	var header zstd.Header
	if header.Decode(data) == nil && header.HasFCS {
		size = header.FrameContentSize
	}
	if size <= uint64(limit) {
		for _, capacity := range []int{int(size) + slack, limit} { // another encoder may declare less
			content, err := r.decoder.DecodeAll(data, make([]byte, 0, capacity))
			if !errors.Is(err, zstd.ErrDecoderSizeExceeded) {
				return content, err
			}
		}
	}
	return nil, fmt.Errorf("it expands to more than %d bytes", limit)
}
