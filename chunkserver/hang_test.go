package chunkserver

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// On a hangingDisk, durable writes of whole parts wait until the disk is released.
type hangingDisk struct {
	vfs.FS
	released chan struct{}
}

func (d hangingDisk) Open(name string) (vfs.File, error) {
	file, err := d.FS.Open(name)
	return hangingFile{file, d.released}, err
}

type hangingFile struct {
	vfs.File
	released chan struct{}
}

func (f hangingFile) WriteThrough(p []byte, off int64) error {
	if len(p) >= chunk.PartSize {
		<-f.released
	}
	return f.File.WriteThrough(p, off)
}

// A drive hangs in the middle of a resync. No client writes, so the primary sees no lag. The leader must still learn of it.
func TestHangDuringIdleResyncIsReported(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell, released := newCell(t, 3), make(chan struct{})
		defer close(released)
		cell.reopen(3, func(o *store.Options) { o.FS = hangingDisk{o.FS, released} })

		cell.configure(cell.without(0, 1, 1, 3, chunk.Out))
		client := cell.client(1)
		for block := range uint32(chunk.PartBlocks) {
			client.mustWrite(0, 1, block*chunk.BlockSize, 1)
		}

		cell.configure(cell.without(0, 2, 1, 3, chunk.Syncing))
		cell.await("a heartbeat with a pending write", func() bool { return cell.signs[3].Disk.Pending })
	})
}
