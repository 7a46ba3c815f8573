package nbdserve

import (
	"context"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// sparseDisk counts the ranges that it reports.
type sparseDisk struct {
	Disk
	ranges   []backup.Range
	reported int
}

func (d *sparseDisk) Allocated(_ context.Context, off, n int64) (found []backup.Range, err error) {
	for _, r := range d.ranges {
		if begin, end := max(r.Offset, off), min(r.Offset+r.Length, off+n); begin < end {
			found = append(found, backup.Range{Offset: begin, Length: end - begin})
		}
	}
	d.reported += len(found)
	return found, nil
}

// QEMU scans a disk one extent at a time. Each extent must be complete, and must not cost a list of all later ones.
func TestScanOfSingleExtentsIsLinear(t *testing.T) {
	t.Parallel()
	const size, long, block, fragments = 1 << 30, 100 << 20, 4096, 2000
	disk := &sparseDisk{ranges: []backup.Range{{Offset: long, Length: long}}}
	want := []nbd.Extent{{Length: long, Hole: true, Zero: true}, {Length: long}}
	end := int64(2 * long)
	for range fragments {
		disk.ranges = append(disk.ranges, backup.Range{Offset: end + block, Length: block})
		want = append(want, nbd.Extent{Length: block, Hole: true, Zero: true}, nbd.Extent{Length: block})
		end += 2 * block
	}
	want = append(want, nbd.Extent{Length: size - end, Hole: true, Zero: true})

	d := &device{Export: Export{Disk: disk}}
	var got []nbd.Extent
	for off := int64(0); off < size; {
		extents, err := d.Extents(t.Context(), off, size-off, 1)
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, extents[0])
		off += extents[0].Length
	}

	if !slices.Equal(got, want) {
		t.Errorf("the scan found %d extents that differ from the disk's %d", len(got), len(want))
	}
	if each := disk.reported / len(want); each > 50 {
		t.Errorf("each extent has cost a list of %d ranges", each)
	}
}
