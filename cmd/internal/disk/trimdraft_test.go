package disk

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fstrim"
)

// rows returns n blocks that a search of an image can find.
func rows(word string, n int) []byte {
	return bytes.Repeat(append([]byte(word), make([]byte, 4096-len(word))...), n)
}

// dataOf returns the ranges of a file that are no holes.
func dataOf(t *testing.T, path string) (data []fstrim.Range) {
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()

	for at := int64(0); ; {
		start, err := f.Seek(at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return data
		}
		must(t, err)
		at, err = f.Seek(start, unix.SEEK_HOLE)
		must(t, err)
		data = append(data, fstrim.Range{Start: start, End: at})
	}
}

func countRows(t *testing.T, image, word string) (n int) {
	f, err := os.Open(image)
	must(t, err)
	defer f.Close()

	for _, r := range dataOf(t, image) {
		data := make([]byte, r.End-r.Start)
		_, err := f.ReadAt(data, r.Start)
		must(t, err)
		n += bytes.Count(data, []byte(word))
	}
	return n
}

func imageOf(t *testing.T, d Disk) string {
	backing, err := os.ReadFile(blockdevice.Sysfs + strings.TrimPrefix(d.Device, "/dev") + "/loop/backing_file")
	must(t, err)
	return strings.TrimSpace(string(backing))
}

// With nodiscard, the kernel drops all discards. The small files that follow the deletion make ext4 set freed blocks
// aside, so a trim of the job's own mount would skip them.
func TestSaveTrimsDeletedFiles(t *testing.T) {
	for _, kind := range []string{"ext4", "xfs", "btrfs"} {
		t.Run(kind, func(t *testing.T) {
			m, d := loopDraft(t, kind, true)
			d = mountAt(t, m, d, t.TempDir(), "nodiscard")
			image := imageOf(t, d)

			write := func(dir, word string, files int) {
				must(t, os.Mkdir(d.Mount+dir, 0o700))
				for i := range files {
					must(t, os.WriteFile(fmt.Sprint(d.Mount, dir, "/", i), rows(word, 8), 0o600))
				}
				d.syncFileSystem()
			}
			write("/dump", "private", 512)
			must(t, os.RemoveAll(d.Mount+"/dump"))
			d.syncFileSystem()
			write("/log", "public", 65)
			if countRows(t, image, "private") == 0 {
				t.Fatal("the deleted files are gone before the save")
			}

			must(t, m.closeDraft(t.Context(), d.Name, SaveOptions{}))
			if private, public := countRows(t, image, "private"), countRows(t, image, "public"); private != 0 || public != 65*8 {
				t.Errorf("the image has %d blocks of deleted files, and %d of others", private, public)
			}
		})
	}
}

func TestTrimSkipsOnlyHoles(t *testing.T) {
	const files = 200
	for name, options := range map[string][]string{"default": nil, "small blocks": {"-b", "1024"}, "bigalloc": {"-O", "bigalloc", "-C", "16384"}} {
		t.Run(name, func(t *testing.T) {
			m, d, image := loopDisk(t, "ext4")
			must(t, (&record{disk: d}).mkfs(t.Context(), fileSystems["ext4"], options))
			d = mountAt(t, m, d, t.TempDir(), "nodiscard")
			for i := range files {
				must(t, os.WriteFile(fmt.Sprint(d.Mount, "/kept", i), rows("public", 4), 0o600))
				must(t, os.WriteFile(fmt.Sprint(d.Mount, "/dump", i), rows("private", 4), 0o600))
			}
			d.syncFileSystem()
			for i := range files {
				must(t, os.Remove(fmt.Sprint(d.Mount, "/dump", i)))
			}
			must(t, unix.Unmount(d.Mount, 0))

			trim := func() (discards uint64) {
				before, err := blockdevice.ProgressOf(d.Device)
				must(t, err)
				must(t, fstrim.Ext4(t.Context(), d.Device, func() {}, func() []fstrim.Range { return dataOf(t, image) }))
				after, err := blockdevice.ProgressOf(d.Device)
				must(t, err)
				return after.Completed - before.Completed
			}
			first, second := trim(), trim()

			private, public := countRows(t, image, "private"), countRows(t, image, "public")
			repeatsDiscards := second > first/10 && name != "small blocks" // the image's holes are larger than those blocks
			if private != 0 || public != 4*files || repeatsDiscards {
				t.Errorf("%d deleted and %d other blocks are left, after trims with %d and %d discards", private, public, first, second)
			}
			mustRun(t, "e2fsck", "-fn", d.Device)
		})
	}
}

func TestFailedTrimOnlyWarns(t *testing.T) {
	t.Parallel()
	h := newFakeHost(t, true, false) // its mount cannot be opened
	var log strings.Builder
	h.machine.Log = slog.New(slog.NewTextHandler(&log, nil))

	must(t, h.play(t.Context(), true))
	if !h.saved || !strings.Contains(log.String(), `level=WARN msg="cannot trim /cache`) {
		t.Errorf("saved: %v, with the log:\n%s", h.saved, &log)
	}
}
