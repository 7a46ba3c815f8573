package disk

import (
	"context"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/loopdevice"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// A recordingHost is the real host, and records the programs that it runs.
type recordingHost struct {
	linux
	programs []string
}

func (h *recordingHost) run(ctx context.Context, lock *os.File, program string, args ...string) (string, error) {
	h.programs = append(h.programs, program)
	return h.linux.run(ctx, lock, program, args...)
}

func TestExt4IsCheckedOnlyIfNecessary(t *testing.T) {
	testneed.Programs(t, "debugfs")
	_, d, image := loopDisk(t, "ext4")
	grow := func(mib int64, want string) {
		t.Helper()
		must(t, os.Truncate(image, mib<<20))
		must(t, loopdevice.Resize(d.Device))
		h := new(recordingHost)
		d.fakeHost = h
		must(t, (&record{disk: d}).growOffline(t.Context()))
		if got := strings.Join(h.programs, " "); got != want {
			t.Errorf("at %d MiB, the programs are %q, want %q", mib, got, want)
		}
	}

	grow(512, "")
	grow(513, "") // too little for a block group
	grow(600, "e2fsck resize2fs")
	grow(600, "")
	mustRun(t, "debugfs", "-w", "-R", "ssv state 3", d.Device)
	grow(600, "e2fsck")
	grow(600, "")
}

// resize2fs -f would corrupt it.
func TestBigallocKeepsItsSize(t *testing.T) {
	testneed.Programs(t, "debugfs")
	m, d := loopDraft(t, "ext4", true)
	must(t, (&record{disk: d}).mkfs(t.Context(), fileSystems["ext4"], []string{"-O", "bigalloc"}))
	must(t, os.Truncate(imageOf(t, d), 1<<30))
	must(t, loopdevice.Resize(d.Device))
	r, err := m.open(t.Context(), d.Name, false)
	must(t, err)
	r.disk.Reservation = "claim" // only now, because the keeper would look for its nbdfuse
	must(t, r.write())
	r.close()

	var log strings.Builder
	m.API, m.Log = newFakeHost(t, true, false).machine.API, slog.New(slog.NewTextHandler(&log, nil))
	grow := func(want string) {
		t.Helper()
		h := new(recordingHost)
		m.fakeHost = h
		must(t, m.Grow(t.Context(), d.Name))
		if got := strings.Join(h.programs, " "); got != want {
			t.Errorf("the programs are %q, want %q", got, want)
		}
	}

	grow("")
	mustRun(t, "debugfs", "-w", "-R", "ssv state 3", d.Device)
	grow("e2fsck")
	mountAt(t, m, d, t.TempDir())
	grow("")
	if strings.Count(log.String(), "stays at 512 MiB") != 1 {
		t.Errorf("the log is %q", &log)
	}
}

func TestExt4SuitsOlderTools(t *testing.T) {
	config := t.TempDir() + "/mke2fs.conf"
	_, d, _ := loopDisk(t, "ext4")
	if _, err := d.host().run(t.Context(), nil, "mkfs.ext4", "-nF", "-O", "orphan_file", d.Device); err != nil {
		t.Skip("this mkfs.ext4 does not know orphan_file")
	}

	must(t, os.WriteFile(config, []byte("[fs_types]\next4 = {\nfeatures = has_journal,extent,orphan_file\n}\n"), 0o600))
	t.Setenv("MKE2FS_CONFIG", config)
	for _, d.Encrypted = range []bool{false, true} {
		must(t, (&record{disk: d}).mkfs(t.Context(), fileSystems["ext4"], nil))
		if strings.Contains(mustRun(t, "dumpe2fs", "-h", d.Device), "orphan_file") {
			t.Errorf("the file system has orphan_file; encrypted: %v", d.Encrypted)
		}
	}
}

func TestCopiesZeroNoInodeTables(t *testing.T) {
	for d, want := range map[Disk]bool{{Job: true}: true, {Copy: "/copy"}: true, {Job: true, Draft: true}: false, {}: false} {
		if options := d.mountOptions("ext4", nil); strings.Contains(options, "noinit_itable") != want {
			t.Errorf("%+v has the options %s", d, options)
		}
	}
}

// Writes to a snapshot's copy would vanish with it. Those of a job are meant to.
func TestOnlySnapshotsAreMountedReadOnly(t *testing.T) {
	for d, want := range map[Disk]bool{{Copy: "/copy"}: true, {Copy: "/copy", Private: true}: true, {Job: true}: false, {Disposable: true}: false, {}: false} {
		if options := d.mountOptions("ext4", []string{"rw"}); strings.HasSuffix(options, ",ro") != want {
			t.Errorf("%+v has the options %s", d, options)
		}
	}
}
