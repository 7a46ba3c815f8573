package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/bits"
	"path"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
)

// The last step of a conversion (import.go) moves the blocks of one layer file at a time, for all its hard links at
// once, so shared blocks stay shared. The files are deleted in batches, each after a checkpoint,
// which bounds the extra space.

const (
	// A batch of files is deleted when it has this many bytes or names.
	moveBytes = 256 << 20
	moveFiles = 4096
)

// A mover is one pass over the layer files.
type mover struct {
	*Store
	volumes []chunk.VolumeID // that have a directory, ascending
	total   int64            // blocks to move at the start

	moved map[chunk.LayerID]struct{} // whose files the batch deletes
	bytes uint64                     // moved in the batch
	left  error                      // why some file stays
}

// moveLayerFiles makes one pass. It returns nil if no file is left.
func (s *Store) moveLayerFiles(ctx context.Context) error {
	if err := layout.RemoveAll(s.fs, layout.MetaFile, "layer.tmp", "layer.shared"); err != nil {
		return err
	}
	volumes, err := files.Volumes(s.fs)
	if err != nil {
		return err
	}
	m := &mover{Store: s, volumes: volumes, total: s.index.Stats().Unmoved, moved: make(map[chunk.LayerID]struct{})}
	for _, volume := range volumes {
		layers, err := files.Layers(s.fs, volume)
		if err != nil {
			return err
		}
		for _, id := range layers {
			if err := cmp.Or(m.move(ctx, id), ctx.Err()); err != nil {
				return err
			}
		}
	}
	if err := m.deleteMoved(ctx); err != nil || m.left != nil {
		return cmp.Or(err, m.left)
	}
	for _, volume := range volumes {
		err = errors.Join(err, layout.RemoveAll(s.fs, path.Dir(files.Name(chunk.LayerID{Ref: chunk.Ref{Volume: volume}}))))
	}
	if err = errors.Join(err, layout.RemoveAll(s.fs, files.Dir), s.fs.SyncDir(".")); err == nil {
		s.log.Info("conversion to format 7 is complete")
	}
	return err
}

// move moves the blocks of a layer's file.
func (m *mover) move(ctx context.Context, id chunk.LayerID) error {
	if _, done := m.moved[id]; done {
		return nil
	}
	owners, err := m.owners(id)
	if err != nil || len(owners) == 0 {
		return err
	}
	var wanted [chunk.Parts]uint64
	for _, owner := range owners {
		parts, err := m.index.LayerParts(owner)
		for i := range index.Each(parts) {
			entry, unreadable := m.index.Entry(partOf(owner, i))
			wanted[i], err = wanted[i]|unmoved(&entry), cmp.Or(err, unreadable)
		}
		if err != nil {
			m.left = err
			return nil
		}
	}
	var bytes uint64
	for _, blocks := range wanted {
		bytes += uint64(bits.OnesCount64(blocks)) * chunk.BlockSize
	}
	if fits, err := m.makeSpace(ctx, bytes); err != nil || !fits {
		return err
	}
	complete := true
	for i, blocks := range wanted {
		if blocks == 0 {
			continue
		}
		content, readable, err := m.readLayerFile(partOf(id, i), blocks)
		if err != nil {
			m.left = cmp.Or(m.left, err)
			return nil
		}
		parts := make([]chunk.Part, len(owners))
		for n, owner := range owners {
			parts[n] = partOf(owner, i)
		}
		if err := m.change(func() error { return m.adopt(parts, content, readable) }); err != nil {
			return err
		}
		for j := range index.Each(blocks &^ readable) { // a repair moves it
			complete, m.left = false, m.damagedAt(id, i*chunk.PartBlocks+j)
		}
	}
	m.bytes += bytes
	for i := 0; complete && i < len(owners); i++ {
		m.moved[owners[i]] = struct{}{}
	}
	m.conversion.report(1 - float64(m.index.Stats().Unmoved+1)/float64(m.total+1))
	return nil
}

// makeSpace deletes the batch if it is full or the disk is, and reports whether bytes more fit. A
// move frees as much as it takes, so it may use half of the reserve.
func (m *mover) makeSpace(ctx context.Context, bytes uint64) (bool, error) {
	for {
		space, err := m.measure()
		if err != nil {
			return false, err
		}
		fits := bytes == 0 || space.Free.Bytes >= bytes+m.load().Bytes+uint64(m.opts.ReserveBytes/2)
		if len(m.moved) == 0 || fits && m.bytes < moveBytes && len(m.moved) < moveFiles {
			if !fits {
				m.left = fmt.Errorf("%w to move a layer file of %d bytes", ErrNoSpace, bytes)
			}
			return fits, nil
		}
		if err := m.deleteMoved(ctx); err != nil {
			return false, err
		}
	}
}

// owners returns the layers that have the file of id, starting with id. A flatten links layer 0 of
// a clone, whose ID is larger than that of its source.
func (m *mover) owners(id chunk.LayerID) ([]chunk.LayerID, error) {
	links, err := m.fs.Links(files.Name(id))
	if errors.Is(err, fs.ErrNotExist) { // deleted with another link
		return nil, nil
	}
	owners := []chunk.LayerID{id}
	later, _ := slices.BinarySearch(m.volumes, id.Ref.Volume+1)
	for _, volume := range m.volumes[later:] {
		if err != nil || len(owners) >= links {
			break
		}
		other := chunk.LayerID{Ref: chunk.Ref{Volume: volume, Index: id.Ref.Index}}
		var same bool
		if same, err = m.fs.Same(files.Name(id), files.Name(other)); errors.Is(err, fs.ErrNotExist) {
			err = nil
		} else if same {
			owners = append(owners, other)
		}
	}
	return owners, err
}

// deleteMoved deletes the files of the batch, once the saved index no longer refers to them.
func (m *mover) deleteMoved(ctx context.Context) error {
	if len(m.moved) == 0 {
		return nil
	}
	if err := m.Checkpoint(ctx); err != nil {
		return err
	}
	for id := range m.moved {
		if err := cmp.Or(layout.RemoveAll(m.fs, files.Name(id)), ctx.Err()); err != nil {
			return err
		}
	}
	clear(m.moved)
	m.bytes = 0
	return nil
}

// unmoved returns the blocks of an entry that are in its layer's file.
func unmoved(entry *index.Entry) (blocks uint64) {
	for j := range index.Each(entry.Data) {
		if entry.Locations[j].Unmoved() {
			blocks |= 1 << j
		}
	}
	return blocks
}

// readLayerFile reads blocks of a part from its layer's file, and returns those that it could read.
// They keep their checksums, so a corrupt block stays detectable. Only a missing file or a bad
// sector makes a block unreadable; any other failure is an error.
func (s *Store) readLayerFile(of chunk.Part, blocks uint64) (content []byte, readable uint64, err error) {
	file, err := s.fs.Open(files.Name(chunk.LayerID{Ref: of.Ref, Seq: of.Seq}))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, 0, nil
	} else if err != nil {
		return nil, 0, err
	}
	defer file.Close()
	low, high := bits.TrailingZeros64(blocks), bits.Len64(blocks)
	content = make([]byte, high*chunk.BlockSize)
	if file.ReadAt(content[low*chunk.BlockSize:], int64(of.Off())+int64(low)*chunk.BlockSize) == nil {
		return content, blocks, nil
	}
	for j := range index.Each(blocks) {
		read := func() error { return file.ReadAt(blockOf(content, j), int64(of.Off())+int64(j)*chunk.BlockSize) }
		if err := blockspace.Diagnose(read, func() error { return layout.ProbeDisk(s.fs) }); err == nil {
			readable |= 1 << j
		} else if !errors.Is(err, blockspace.ErrBadSector) {
			return nil, 0, err
		}
	}
	return content, readable, nil
}

// adopt moves blocks of a part from a layer file to the write-back buffer, for all layers that
// share the file. applying must be held.
func (s *Store) adopt(owners []chunk.Part, content []byte, blocks uint64) error {
	var at [chunk.PartBlocks]index.Location
	for _, of := range owners {
		err := s.index.Relocate(of, func(entry *index.Entry) error {
			for j := range index.Each(unmoved(entry) & blocks) {
				if at[j] == 0 {
					at[j] = s.buffered(blockOf(content, j))
				}
				entry.Locations[j] = at[j]
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
