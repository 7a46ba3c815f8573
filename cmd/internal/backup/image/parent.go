package image

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"regexp"
)

// A differencing image holds only the changes to its parent. qemu-img ignores the parent of a VHD, and that
// of a VMDK which names it only by ID, as VirtualBox does. It would read the rest of the disk as zeros.
// It rejects a differencing VHDX without saying why.

// checkParent fails if an image has a parent that qemu-img does not follow.
func (q *qemuImage) checkParent() error {
	f, err := os.Open(q.path)
	if err != nil {
		return err
	}
	defer f.Close()
	r := &fields{file: f}
	switch {
	case q.driver == VHD.driver() && binary.BigEndian.Uint32(r.at(footerDiskType, 4)) == differencingVHD:
		return fmt.Errorf("%s is a differencing VHD: merge it with its parent first", q.title)
	case q.driver == VHDX.driver() && r.vhdxHasParent():
		return fmt.Errorf("%s is a differencing VHDX, such as a checkpoint of Hyper-V: merge it with its parent first, with Merge-VHD", q.title)
	case q.driver == VMDK.driver() && hasUnnamedParent(r.vmdkDescriptor()):
		return fmt.Errorf("%s is a differencing VMDK, such as a snapshot of VirtualBox: merge it with its parent first, with VBoxManage clonemedium", q.title)
	}
	return r.err
}

// fields reads parts of an image, and remembers a failure.
type fields struct {
	file io.ReaderAt
	err  error
}

// at returns n bytes. Those beyond the end of the file are zeros; qemu-img reports such a file.
func (r *fields) at(off uint64, n int) []byte {
	p := make([]byte, n)
	if _, err := r.file.ReadAt(p, int64(off)); err != nil && err != io.EOF {
		r.err = err
	}
	return p
}

const (
	sectorSize    = 512
	maxDescriptor = 1 << 20 // as in qemu-img
)

// vmdkDescriptor returns the text that describes a VMDK. That is the file itself, or a part of a sparse extent.
func (r *fields) vmdkDescriptor() []byte {
	var off uint64
	if header := r.at(0, sectorSize); bytes.HasPrefix(header, []byte("KDMV")) {
		off = binary.LittleEndian.Uint64(header[28:]) * sectorSize
	}
	text, _, _ := bytes.Cut(r.at(off, maxDescriptor), []byte{0})
	return text
}

var (
	// vmdkParentID matches a parent's UUID that is not all zeros, or a parent's content ID other than ffffffff and 0.
	vmdkParentID   = regexp.MustCompile(`(?im)^\s*(ddb\.uuid\.parent\s*=\s*"?[0 -]*[1-9a-f]|parentCID\s*=\s*(f+[0-9a-e]|0+[1-9a-f]|[1-9a-e]))`)
	vmdkParentName = regexp.MustCompile(`(?m)^parentFileNameHint="[^"]`)
)

func hasUnnamedParent(descriptor []byte) bool {
	return vmdkParentID.Match(descriptor) && !vmdkParentName.Match(descriptor)
}

// A VHDX has a table of regions, and one of the items in its metadata region. Each entry begins with a GUID,
// followed by an offset.
const (
	vhdxRegionTable    = 192 << 10
	vhdxTableSize      = 64 << 10
	vhdxMetadataRegion = "\x06\xa2\x7c\x8b\x90\x47\x9a\x4b\xb8\xfe\x57\x5f\x05\x0f\x88\x6e"
	vhdxFileParameters = "\x37\x67\xa1\xca\x36\xfa\x43\x4d\xb3\xb6\x33\xf0\xaa\x44\xe7\x6b"
	vhdxHasParentFlag  = 1 << 1
)

func (r *fields) vhdxHasParent() bool {
	flags, found := r.vhdxFlagsOffset()
	return found && r.at(flags, 1)[0]&vhdxHasParentFlag != 0
}

// vhdxFlagsOffset locates the flags of the file parameters, which follow the block size.
func (r *fields) vhdxFlagsOffset() (off uint64, found bool) {
	_, entry, _ := bytes.Cut(r.at(vhdxRegionTable, vhdxTableSize), []byte(vhdxMetadataRegion))
	if len(entry) < 8 {
		return 0, false
	}
	region := binary.LittleEndian.Uint64(entry)
	_, entry, _ = bytes.Cut(r.at(region, vhdxTableSize), []byte(vhdxFileParameters))
	if len(entry) < 4 {
		return 0, false
	}
	return region + uint64(binary.LittleEndian.Uint32(entry)) + 4, true
}
