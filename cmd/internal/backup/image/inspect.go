package image

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
)

// qemu-img convert reads the missing end of a truncated file as zeros, and succeeds. qemu-img check finds
// only some of these files. Every file of an image is therefore compared with what its tables refer to.

// layer is the output of qemu-img info for an image or one of its backing files.
type layer struct {
	Format   string
	Size     int64  `json:"virtual-size"`
	Backing  string `json:"backing-filename"`
	Path     string `json:"full-backing-filename"` // of the backing file
	Dirty    bool   `json:"dirty-flag"`
	Specific struct {
		Data struct {
			DataFile string `json:"data-file"`
			Extents  []extent
		}
	} `json:"format-specific"`
}

// extent is a file that holds the data of consecutive bytes of a disk.
type extent struct {
	Filename string
	Format   string // of a VMDK's extent
	Size     int64  `json:"virtual-size"`
}

// inspect checks the image and its backing files, and returns the size of its disk.
func (q *qemuImage) inspect(ctx context.Context, limit int64) (size int64, err error) {
	if err := q.checkParent(); err != nil { // first, because qemu-img may not open it
		return 0, err
	}
	var chain []layer
	if q.external {
		err = q.info(ctx, &chain, "--backing-chain")
	} else {
		chain = make([]layer, 1)
		err = q.info(ctx, &chain[0])
	}
	switch {
	case err != nil:
		return 0, fmt.Errorf("cannot open %s: %w", q.title, err)
	case len(chain) == 0 || chain[0].Size <= 0:
		return 0, fmt.Errorf("%s is empty", q.title)
	case chain[0].Backing != "" && !q.external:
		return 0, fmt.Errorf("%s %w: its backing file is %q", q.title, ErrExternal, chain[0].Backing)
	}
	alone := qemuImage{title: q.title, path: q.path}
	for _, l := range chain {
		alone.driver = l.Format
		if err := cmp.Or(checkSize(alone.title, uint64(l.Size), limit), alone.checkParent()); err != nil { // mapping a huge disk takes hours
			return 0, err
		}
		limit = MaxSize // a backing file may be larger than its image
		if err := alone.check(ctx, l); err != nil {
			return 0, fmt.Errorf("%s is incomplete or corrupt: %w", alone.title, err)
		}
		alone.title, alone.path = "the backing file "+l.Path, l.Path
	}

	if len(chain) == 1 { // the check has mapped the whole disk
		q.dataSize = alone.dataSize
	}
	return chain[0].Size, nil
}

// info decodes the output of qemu-img info.
func (q *qemuImage) info(ctx context.Context, into any, flags ...string) error {
	name := q.path
	if q.driver == VHD.driver() {
		name = q.name()
	}
	var out bytes.Buffer
	if err := qemuImg(ctx, &out, append([]string{"info", "--output=json", "-f", q.driver, name}, flags...)...); err != nil {
		return err
	}
	return json.Unmarshal(out.Bytes(), into)
}

// Exit codes of qemu-img check that do not affect the data.
const (
	checkLeaks       = 3
	checkUnsupported = 63
)

// check checks one layer, without its backing file.
func (q *qemuImage) check(ctx context.Context, l layer) error {
	if q.driver == Raw.driver() { // it records no size, and may be smaller than the layer above it
		return nil
	}
	if !l.Dirty { // or its reference counts are stale, which counts as corruption
		err := qemuImg(ctx, io.Discard, "check", "-f", q.driver, q.name())
		if exit, ok := errors.AsType[*exec.ExitError](err); err != nil && !(ok && (exit.ExitCode() == checkLeaks || exit.ExitCode() == checkUnsupported)) {
			return err
		}
	}
	if err := q.checkTables(l); err != nil {
		return err
	}
	extents := l.Specific.Data.Extents
	if len(extents) == 0 {
		extents = []extent{{Filename: cmp.Or(l.Specific.Data.DataFile, q.path), Size: l.Size}}
	}
	return q.checkData(ctx, extents)
}

// checkTables verifies that the files of a layer contain their tables.
func (q *qemuImage) checkTables(l layer) error {
	if len(l.Specific.Data.Extents) == 0 {
		return checkTables(q.path, q.driver)
	}
	for _, e := range l.Specific.Data.Extents {
		if e.Format == "FLAT" || e.Format == "VMFS" { // these have only data
			continue
		}
		if err := checkTables(e.Filename, q.driver); err != nil {
			return err
		}
	}
	return nil
}

// checkData verifies that the extents contain all data that is mapped to them.
func (q *qemuImage) checkData(ctx context.Context, extents []extent) error {
	var end, size int64 // of the current extent: on the disk, and of its file
	return q.eachMapping(ctx, func(m mapping) (err error) {
		for m.Start >= end && len(extents) > 0 {
			if size, err = fileSize(extents[0].Filename); err != nil {
				return err
			}
			end, extents = end+extents[0].Size, extents[1:]
		}
		if m.Data && m.Offset != nil && *m.Offset+m.Length > size {
			return fmt.Errorf("the data at offset %d of the disk lies past the end of its file, which has %d bytes", m.Start, size)
		}
		return nil
	})
}

// fileSize returns the size of a file or block device.
func fileSize(path string) (int64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return f.Seek(0, io.SeekEnd)
}
