package diskmount

import (
	"context"
	"errors"
	"os"
	"sync"

	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/nbdserve"
)

const blockSize = 4096

// overlay makes a read-only disk writable. Written blocks are appended to an unlinked temporary file,
// so they disappear with the process.
type overlay struct {
	base nbdserve.Disk
	file *os.File

	mu     sync.RWMutex    // guards blocks and the file's content
	blocks map[int64]int64 // offset in file, by block number
}

func newOverlay(base nbdserve.Disk) (*overlay, error) {
	f, err := os.CreateTemp("", "localsnap-overlay-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &overlay{base: base, file: f, blocks: make(map[int64]int64)}, nil
}

func (o *overlay) Size() int64 { return o.base.Size() }

// Allocated reports everything as data. A loop device does not use the information.
func (o *overlay) Allocated(_ context.Context, off, n int64) ([]backup.Range, error) {
	return []backup.Range{{Offset: off, Length: n}}, nil
}

// ReadAt does not read the base for blocks that have been replaced, which may be damaged there.
func (o *overlay) ReadAt(ctx context.Context, p []byte, off int64) error {
	missing, err := o.readWritten(p, off)
	for _, r := range missing {
		if err == nil {
			err = o.base.ReadAt(ctx, p[r.Offset-off:][:r.Length], r.Offset)
		}
	}
	return err
}

// readWritten fills the parts of p that have been written, and returns the ranges of the others.
func (o *overlay) readWritten(p []byte, off int64) (missing []backup.Range, err error) {
	o.mu.RLock()
	defer o.mu.RUnlock()
	for len(p) > 0 {
		n := min(int64(len(p)), blockSize-off%blockSize)
		if at, ok := o.blocks[off/blockSize]; ok {
			if _, err := o.file.ReadAt(p[:n], at+off%blockSize); err != nil {
				return nil, err
			}
		} else if last := len(missing) - 1; last >= 0 && missing[last].Offset+missing[last].Length == off {
			missing[last].Length += n
		} else {
			missing = append(missing, backup.Range{Offset: off, Length: n})
		}
		p, off = p[n:], off+n
	}
	return missing, nil
}

func (o *overlay) WriteAt(ctx context.Context, p []byte, off int64) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	for len(p) > 0 {
		block, within := off/blockSize, off%blockSize
		n := min(int64(len(p)), blockSize-within)
		data := p[:n]
		at, written := o.blocks[block]
		if !written {
			at = int64(len(o.blocks)) * blockSize
		}
		if !written && n < blockSize {
			data = make([]byte, blockSize)
			if err := o.base.ReadAt(ctx, data, block*blockSize); err != nil {
				return err
			}
			copy(data[within:], p[:n])
			within = 0
		}
		if _, err := o.file.WriteAt(data, at+within); err != nil {
			return err
		}
		o.blocks[block] = at
		p, off = p[n:], off+n
	}
	return nil
}
