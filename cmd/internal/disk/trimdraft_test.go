package disk

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/inprocess"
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

func countRows(t *testing.T, image, word string) int { return len(blocksWith(t, image, word)) }

// blocksWith returns a block for each place at which an image has a word.
func blocksWith(t *testing.T, image, word string) (blocks []fstrim.Range) {
	f, err := os.Open(image)
	must(t, err)
	defer f.Close()

	for _, r := range dataOf(t, image) {
		data := make([]byte, r.End-r.Start)
		_, err := f.ReadAt(data, r.Start)
		must(t, err)

		for _, found := range regexp.MustCompile(word).FindAllIndex(data, -1) {
			at := r.Start + int64(found[0])
			blocks = append(blocks, fstrim.Range{Start: at, End: at + 4096})
		}
	}
	return blocks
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

			mustClose(t, m, d, SaveOptions{})
			if private, public := countRows(t, image, "private"), countRows(t, image, "public"); private != 0 || public != 65*8 {
				t.Errorf("the image has %d blocks of deleted files, and %d of others", private, public)
			}
		})
	}
}

// pagedRanges is a cluster that lists the allocation of a draft, with one range on each page.
type pagedRanges struct {
	draft  string
	ranges []fstrim.Range
}

func (p pagedRanges) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	reply := client.ChangedRangesReply{Reply: client.Reply{Message: "fake"}}
	if r.FormValue("Action") != "GetChangedRanges" || r.FormValue("UUID") != p.draft {
		reply.Code = client.NotExist
	}

	offset, _ := strconv.ParseInt(r.FormValue("Offset"), 10, 64)
	remaining := slices.DeleteFunc(slices.Clone(p.ranges), func(r fstrim.Range) bool { return r.Start < offset })
	reply.Ranges = []client.Range{{Offset: uint64(remaining[0].Start), Length: uint64(remaining[0].End - remaining[0].Start)}}
	if len(remaining) > 1 {
		reply.Next = uint64(remaining[1].Start)
	}
	json.NewEncoder(w).Encode(reply)
}

// Each discard takes a round trip, so a save must not send one for each block group of a large volume.
func TestSaveTrimsOnlyWhatTheClusterLists(t *testing.T) {
	m, d := loopDraft(t, "ext4", true)
	d = mountAt(t, m, d, t.TempDir(), "nodiscard")
	image := imageOf(t, d)

	// Newer kernels trim a free extent beyond the end of the range, so a file that stays follows each deleted one.
	words := []string{"listed", "kept", "omitted", "kept", "listed", "kept"}
	for i, word := range words {
		must(t, os.WriteFile(fmt.Sprint(d.Mount, "/", i), rows(word+" row", 64), 0o600))
		d.syncFileSystem()
	}
	for i := 0; i < len(words); i += 2 {
		must(t, os.Remove(fmt.Sprint(d.Mount, "/", i)))
	}

	// The cluster claims that the blocks of one deleted file are holes, so they show what the trim has skipped.
	listed := blocksWith(t, image, "listed row")
	d.Reservation = "draft"
	m.API = client.New("localhost")
	m.API.HTTP.Transport = inprocess.Transport{Handler: pagedRanges{d.Reservation, listed}}

	closer := &draftCloser{machine: m, disk: d}
	must(t, closer.close(t.Context()))
	if left, skipped := countRows(t, image, "listed row"), countRows(t, image, "omitted row"); left != 0 || skipped != 64 {
		t.Errorf("%d listed and %d other blocks are left, want 0 and 64", left, skipped)
	}
}

// A cluster of 0.12.0 does not know the UUID of a draft. Its refusal must not count as a list without ranges.
func TestSaveTrimsAllIfTheClusterRefuses(t *testing.T) {
	m, d := loopDraft(t, "ext4", true)
	d = mountAt(t, m, d, t.TempDir(), "nodiscard")
	image := imageOf(t, d)

	must(t, os.WriteFile(d.Mount+"/dump", rows("private", 64), 0o600))
	d.syncFileSystem()
	must(t, os.Remove(d.Mount+"/dump"))

	d.Reservation = "draft"
	m.API = client.New("localhost")
	m.API.HTTP.Transport = inprocess.Transport{Handler: pagedRanges{"another draft", blocksWith(t, image, "private")}}

	closer := &draftCloser{machine: m, disk: d}
	must(t, closer.close(t.Context()))
	if left := countRows(t, image, "private"); left != 0 {
		t.Errorf("%d blocks of a deleted file are left", left)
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
