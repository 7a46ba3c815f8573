package image

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"os"
)

// qemu-img reads a table past the end of its file as zeros, so the ranges of that table count as unallocated. The
// functions here verify that a file, which qemu-img has opened, contains its tables.

// tables reads the tables of an image file.
type tables struct {
	fields
	size uint64 // of the file
}

// checkTables verifies the tables of a file, by the name of its format in qemu-img.
func checkTables(path, driver string) error {
	size, err := fileSize(path)
	if err != nil {
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()

	t := &tables{fields{file: f}, uint64(size)}
	switch driver {
	case Qcow2.driver():
		err = t.checkQcow2()
	case VMDK.driver():
		err = t.checkVMDK()
	case VHD.driver():
		err = t.checkVHD()
	case VHDX.driver():
		err = t.checkVHDX()
	}
	if t.err != nil {
		return t.err
	}
	return err
}

// contain fails unless the file has n bytes at off.
func (t *tables) contain(what string, off, n uint64) error {
	if off > t.size || n > t.size-off {
		return fmt.Errorf("the %s at offset %d lies past the end of the file, which has %d bytes", what, off, t.size)
	}
	return nil
}

// eachEntry calls visit for the entries of a table, which have width bytes each.
func (t *tables) eachEntry(off, count uint64, width int, visit func(entry []byte) error) error {
	n := product(count, uint64(width))
	if err := t.contain("table", off, n); err != nil {
		return err
	}

	table, entry := bufio.NewReader(io.NewSectionReader(t.file, int64(off), int64(n))), make([]byte, width)
	for range count {
		if _, err := io.ReadFull(table, entry); err != nil {
			return err
		}
		if err := visit(entry); err != nil {
			return err
		}
	}
	return nil
}

// checkQcow2 checks the L1 and L2 tables.
func (t *tables) checkQcow2() error {
	be, header := binary.BigEndian, t.at(0, headerSize)
	clusterBits, l1Entries, l1Offset := be.Uint32(header[20:]), be.Uint32(header[36:]), be.Uint64(header[40:])
	return t.eachEntry(l1Offset, uint64(l1Entries), 8, func(entry []byte) error {
		const offsetMask = 1<<56 - 1<<9
		if l2 := be.Uint64(entry) & offsetMask; l2 != 0 {
			return t.contain("table", l2, 1<<clusterBits)
		}
		return nil
	})
}

// checkVMDK checks the directory and the tables of a sparse extent. Their entries are sector numbers.
func (t *tables) checkVMDK() error {
	le, header := binary.LittleEndian, t.at(0, sectorSize)
	if bytes.HasPrefix(header, []byte("COWD")) {
		const tableEntries = 4096
		return t.checkGrains(uint64(le.Uint32(header[20:])), uint64(le.Uint32(header[24:])), tableEntries, false)
	}
	if !bytes.HasPrefix(header, []byte("KDMV")) {
		return nil
	}

	const directoryAtEnd, compressedFlag = math.MaxUint64, 1 << 16
	if le.Uint64(header[56:]) == directoryAtEnd && t.size >= 2*sectorSize { // qemu-img has checked the footer
		header = t.at(t.size/sectorSize*sectorSize-2*sectorSize, sectorSize)
	}
	capacity, grain, tableEntries := le.Uint64(header[12:]), le.Uint64(header[20:]), uint64(le.Uint32(header[44:]))
	perTable := product(grain, tableEntries)
	if capacity == 0 || perTable == 0 { // it only wraps a descriptor
		return nil
	}
	return t.checkGrains(le.Uint64(header[56:]), (capacity-1)/perTable+1, tableEntries, le.Uint32(header[8:])&compressedFlag != 0)
}

// checkGrains checks a VMDK's directory and tables. It also checks the last grain if that is compressed, because
// qemu-img map omits the offsets of such grains.
func (t *tables) checkGrains(directory, directoryEntries, tableEntries uint64, compressed bool) error {
	offsetIn := func(entry []byte) uint64 { return uint64(binary.LittleEndian.Uint32(entry)) * sectorSize }
	var lastGrain uint64
	err := t.eachEntry(product(directory, sectorSize), directoryEntries, 4, func(entry []byte) error {
		if offsetIn(entry) == 0 {
			return nil
		}
		return t.eachEntry(offsetIn(entry), tableEntries, 4, func(entry []byte) error {
			lastGrain = max(lastGrain, offsetIn(entry))
			return nil
		})
	})
	if hasData := lastGrain > sectorSize; err != nil || !compressed || !hasData { // the entry 1 means zeros
		return err
	}

	const markerSize = 12 // the grain's position on the disk, and its compressed size
	return t.contain("data", lastGrain, markerSize+uint64(binary.LittleEndian.Uint32(t.at(lastGrain+8, 4))))
}

// checkVHD checks the block table of a dynamic VHD.
func (t *tables) checkVHD() error {
	be := binary.BigEndian
	headerOffset := be.Uint64(t.at(16, 8))
	if headerOffset >= t.size { // a fixed VHD has no header
		return nil
	}
	header := t.at(headerOffset, 32)
	if !bytes.HasPrefix(header, []byte("cxsparse")) {
		return nil
	}
	return t.contain("table", be.Uint64(header[16:]), 4*uint64(be.Uint32(header[28:])))
}

// checkVHDX checks the region of the block table.
func (t *tables) checkVHDX() error {
	const blockTableRegion = "\x66\x77\xc2\x2d\x23\xf6\x00\x42\x9d\x64\x11\x5e\x9b\xfd\x4a\x08"
	_, entry, _ := bytes.Cut(t.at(vhdxRegionTable, vhdxTableSize), []byte(blockTableRegion))
	if len(entry) < 12 {
		return nil
	}
	return t.contain("table", binary.LittleEndian.Uint64(entry), uint64(binary.LittleEndian.Uint32(entry[8:])))
}
