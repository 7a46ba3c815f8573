package backup

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

const (
	blockSize    = 4096
	pieceBlocks  = 1024      // maximum number of blocks in a piece
	regionBlocks = 256 << 10 // number of blocks covered by one block list: 1 GiB
	regionSize   = regionBlocks * blockSize
	maxLine      = 128 // bytes in a line of a block list or manifest, other than the header
)

// stored is a piece together with the runs of it that a region uses.
type stored struct {
	name  string
	total int // number of blocks in the piece, used or not
	runs  []run
}

// run maps consecutive blocks of a region to consecutive blocks of a piece.
type run struct {
	at    int // first block in the region
	count int
	from  int // first block in the piece
}

// formatList encodes a region's block list in the format that the package comment describes.
func formatList(region int, pieces []stored) []byte {
	var b []byte
	for _, p := range pieces {
		for i, r := range p.runs {
			b = strconv.AppendInt(b, int64(region)*regionBlocks+int64(r.at), 10)
			b = append(strconv.AppendInt(append(b, ' '), int64(r.count), 10), ' ')
			b = strconv.AppendInt(b, int64(r.from), 10)
			if i == 0 {
				b = append(append(append(b, ' '), p.name...), ' ')
				b = strconv.AppendInt(b, int64(p.total), 10)
			}
			b = append(b, '\n')
		}
	}
	return b
}

var errList = errors.New("malformed list entry")

// parseList is the inverse of formatList. It validates every field, because the input is untrusted.
func parseList(region int, text []byte) ([]stored, error) {
	var pieces []stored
	var blocks int64
	for line := range bytes.Lines(text) {
		if len(line) > maxLine {
			return nil, fmt.Errorf("%w: %.100q", errList, line[:maxLine])
		}
		fields := strings.Fields(string(line))
		if len(fields) != 3 && len(fields) != 5 || len(fields) == 3 && len(pieces) == 0 {
			return nil, fmt.Errorf("%w: %.100q", errList, line)
		}
		var numbers [4]int64
		for i, field := range append(fields[:3:3], fields[min(4, len(fields)):]...) {
			n, err := strconv.ParseInt(field, 10, 64)
			if err != nil || n < 0 {
				return nil, fmt.Errorf("%w: %.100q", errList, line)
			}
			numbers[i] = n
		}
		if len(fields) == 5 {
			if !isName(fields[3]) || numbers[3] > pieceBlocks {
				return nil, fmt.Errorf("%w: %.100q", errList, line)
			}
			pieces = append(pieces, stored{name: fields[3], total: int(numbers[3])})
		}
		p := &pieces[len(pieces)-1]
		at, count, from := numbers[0]-int64(region)*regionBlocks, numbers[1], numbers[2]
		if at < 0 || at >= regionBlocks || count < 1 || count > regionBlocks-at || from > int64(p.total) || count > int64(p.total)-from {
			return nil, fmt.Errorf("%w: %.100q", errList, line)
		}
		blocks += count
		if blocks > regionBlocks { // which also bounds the number of runs
			return nil, fmt.Errorf("%w: the runs overlap", errList)
		}
		p.runs = append(p.runs, run{int(at), int(count), int(from)})
	}
	return pieces, nil
}

// isName reports whether text is a valid piece name.
func isName(text string) bool { return len(text) == 64 && isHex(text) }

func isHex(text string) bool { return strings.Trim(text, "0123456789abcdef") == "" }
