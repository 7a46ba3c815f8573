package disk

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/disktool"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/signature"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/flock"
	"github.com/localsnap/localsnap/internal/program"
)

func TestNames(t *testing.T) {
	t.Parallel()
	for volume, want := range map[string]string{
		"/db":              "db",
		"/team/db@monday":  "team/db@monday",
		"/a b":             `a\x20b`,
		"/..hidden/...":    "..hidden/...",
		`/back\slash"$(x)`: `back\x5cslash\x22\x24\x28x\x29`,
		"/größe/大":         "größe/大",
		"/zero\u200bwidth": `zero\xe2\x80\x8bwidth`,
	} {
		if got := NameOf(volume); got != want {
			t.Errorf("NameOf(%q) = %q, want %q", volume, got, want)
		}
	}
	// The cluster rejects such a path, but the name must be safe regardless.
	if got := NameOf("/../../sda"); strings.Contains(got, "..") {
		t.Errorf("name %q escapes its directory", got)
	}
}

// The lock on a record is exclusive, also when its holder removes the record.
func TestRecordsAreLocked(t *testing.T) {
	t.Parallel()
	m := &Machine{Dir: t.TempDir()}
	r, err := m.open(t.Context(), "db", true)
	if err != nil {
		t.Fatal(err)
	}
	r.disk = Disk{Name: "db", ID: "first", Fuse: true}
	if err := r.write(); err != nil {
		t.Fatal(err)
	}
	impatient := &Machine{Dir: m.Dir, Timeout: 3 * flock.Pause}
	if _, err := impatient.open(t.Context(), "db", true); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("open of a locked record: %v, want a timeout", err)
	}
	if d, err := m.Disk("db"); err != nil || d.ID != "first" || d.Device != "" {
		t.Errorf("read while it is locked: %+v, %v", d, err)
	}

	type opened struct {
		*record
		error
	}
	next := make(chan opened)
	go func() {
		r, err := m.open(t.Context(), "db", true)
		next <- opened{r, err}
	}()
	time.Sleep(flock.Pause) // makes it likely that open is waiting; either order must work
	if err := r.remove(); err != nil {
		t.Fatal(err)
	}
	r.close()
	second := <-next
	if second.error != nil {
		t.Fatal(second.error)
	}
	defer second.close()
	if second.disk.ID != "" {
		t.Errorf("a removed disk is still there: %+v", second.disk)
	}
	if err := second.write(); err != nil {
		t.Errorf("write after another one was removed: %v", err)
	}
	if _, err := m.open(t.Context(), "other", false); !errors.Is(err, ErrNotAttached) {
		t.Errorf("open of a missing record: %v, want ErrNotAttached", err)
	}
}

// A program that changes a disk keeps the record locked, even if it outlives its parent.
func TestProgramsHaveRecordsLocked(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	m := &Machine{Dir: t.TempDir()}
	r, err := m.open(t.Context(), "db", true)
	if err != nil {
		t.Fatal(err)
	}
	busy := filepath.Join(t.TempDir(), "busy")
	if _, err := disktool.Run(t.Context(), r.dir, "sh", "-c", `touch "$0"; while test -e "$0"; do sleep 0.01; done >/dev/null 2>&1 &`, busy); err != nil {
		t.Fatal(err)
	}
	r.close()
	impatient := &Machine{Dir: m.Dir, Timeout: 3 * flock.Pause}
	if _, err := impatient.open(t.Context(), "db", true); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("opened while a program changes the disk: %v", err)
	}
	if err := os.Remove(busy); err != nil {
		t.Fatal(err)
	}
	if r, err = m.open(t.Context(), "db", true); err != nil {
		t.Fatal(err)
	}
	r.close()
}

// reserve completes a takeover only on request, and never returns a waiting reservation.
func TestTakingOverIsFinished(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		had      client.Reservation // what the cluster has of the disk already; else another disk is in its way
		takeOver bool
		done     bool
	}{
		"begun":                        {takeOver: true, done: true},
		"interrupted before, repeated": {client.Reservation{UUID: "mine", After: "theirs"}, true, true},
		"interrupted, not repeated":    {client.Reservation{UUID: "mine", After: "theirs"}, false, false},
		"metadata restored, repeated":  {client.Reservation{UUID: "mine", Doubtful: true}, true, true},
		"metadata restored":            {client.Reservation{UUID: "mine", Doubtful: true}, false, false},
	} {
		had := tt.had
		cluster := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			var reply any
			well := client.Reply{Message: "well"}
			switch q := r.URL.Query(); q.Get("Action") {
			case "CreateReservation":
				if q.Get("Mark") != string(client.Formatting) {
					t.Errorf("%s: the reservation would not resume an interrupted mkfs: %s", name, r.URL.RawQuery)
				}
				if after := q.Get("After"); had.UUID == "" && after != "theirs" {
					reply = client.Reply{Code: client.Occupied, Message: "reserved"}
					break
				} else if had.UUID == "" {
					had = client.Reservation{UUID: "mine", After: after}
				}
				reply = client.ReservationReply{Reply: well, Reservation: had}
			case "GetReservations": // those of snapshots come first
				offset, _ := strconv.Atoi(q.Get("Offset"))
				limit, err := strconv.Atoi(q.Get("Limit"))
				if err != nil {
					limit = 10
				}
				all := append(slices.Repeat([]client.Reservation{{UUID: "other", Name: "monday"}}, 1001), client.Reservation{UUID: "theirs"})
				reply = client.ReservationsReply{Reply: well, Reservations: all[min(offset, len(all)):min(offset+limit, len(all))]}
			case "TakeOver":
				had.After, had.Doubtful = "", false
				reply = client.ReservationReply{Reply: well, Reservation: had}
			}
			json.NewEncoder(w).Encode(reply)
		}))
		defer cluster.Close()
		m := &Machine{API: client.New(cluster.Listener.Addr().String()), Dir: t.TempDir()}
		r, err := m.open(t.Context(), "db", true)
		if err != nil {
			t.Fatal(err)
		}
		defer r.close()
		r.disk = Disk{Name: "db", Volume: "/db", ID: "disk"}
		reserved, err := m.reserve(t.Context(), r, Wish{Volume: "/db", TakeOver: tt.takeOver})
		if (err == nil) != tt.done || tt.done && (reserved.After != "" || reserved.Doubtful) || r.disk.Reservation != "mine" {
			t.Errorf("%s: the disk has %+v, %v", name, reserved, err)
		}
	}
}

// exports is a fake gateway whose exports have 5 GiB each.
type exports struct{ data int64 } // offset of the only allocated block; negative for none

func (exports) List(context.Context) ([]string, error) { return nil, nil }

func (e exports) Stat(_ context.Context, name string) (nbd.Info, error) {
	if strings.HasPrefix(name, "disk:gone") || strings.HasPrefix(name, "disk:old//") {
		return nbd.Info{}, nbd.ErrUnknownExport
	}
	return nbd.Info{Size: 5 << 30}, nil
}

func (e exports) Open(ctx context.Context, name string) (nbd.Device, error) {
	info, err := e.Stat(ctx, name)
	return device{info: info, data: e.data}, err
}

type device struct {
	nbd.Device
	info nbd.Info
	data int64
}

func (d device) Info() nbd.Info      { return d.info }
func (device) Life() context.Context { return context.Background() }
func (device) Close(bool) error      { return nil }

func (device) Flush(context.Context) error { return nil }

func (device) Read(_ context.Context, _, n int64) ([]byte, error) { return buffer.Take(int(n)), nil }

func (d device) Extents(_ context.Context, off, n int64, _ int) ([]nbd.Extent, error) {
	if d.data < off || d.data >= off+n {
		return []nbd.Extent{{Length: n, Hole: true, Zero: true}}, nil
	}
	if d.data == off {
		return []nbd.Extent{{Length: 4096}}, nil
	}
	return []nbd.Extent{{Length: d.data - off, Hole: true, Zero: true}}, nil
}

// serve serves exports until the test ends, and returns the address.
func serve(t *testing.T, e nbd.Exports) string {
	address, _ := serveUntil(t, e)
	return address
}

// serveUntil is like serve, but also stops when stop is called.
func serveUntil(t *testing.T, e nbd.Exports) (address string, stop func()) {
	dir, err := os.MkdirTemp("", "disk") // shorter than TempDir, as a socket's path must be
	if err != nil {
		t.Fatal(err)
	}
	address = filepath.Join(dir, "s")
	l, err := net.Listen("unix", address)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- (&nbd.Server{Exports: e, DrainTimeout: time.Millisecond}).Serve(ctx, l) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
		os.RemoveAll(dir)
	})
	t.Cleanup(stop)
	return address, stop
}

func TestEmpty(t *testing.T) {
	t.Parallel()
	for _, data := range []int64{-1, 0, 4096, 3 << 30, 5<<30 - 4096} {
		found, err := signature.Inspect(t.Context(), serve(t, exports{data}), "/db", true, client.EncryptionHeader)
		if blank := found.Empty; err != nil || blank != (data < 0) {
			t.Errorf("with data at %d: empty is %v, %v", data, blank, err)
		}
	}
}

func TestRefusals(t *testing.T) {
	t.Parallel()
	if _, _, err := (Disk{Gateway: serve(t, exports{-1}), Reservation: "gone"}).dial(t.Context()); !errors.Is(err, nbd.ErrUnknownExport) {
		t.Errorf("an export that is gone: %v", err)
	}
	if _, _, err := (Disk{Gateway: filepath.Join(t.TempDir(), "s")}).dial(t.Context()); !errors.Is(err, nbd.ErrShutdown) {
		t.Errorf("dial of a stopped gateway: %v, want ErrShutdown", err)
	}
}

func needFuse(t *testing.T) {
	t.Helper()
	testneed.Root(t)
	testneed.Programs(t, "nbdfuse")
}

var fuseHelpers = []string{"nbdfuse", "qemu-nbd"}

// fuseDir returns the directory in which all versions look for the file of a Fuse disk.
func fuseDir(d Disk) string { return "/run/localsnap/disks/" + d.ID }

// awaitEnd waits until the helpers of a disk have exited.
func awaitEnd(t *testing.T, d Disk) {
	t.Helper()
	polltest.Await(t, "the helpers to exit", func() bool {
		processes, _ := filepath.Glob("/proc/[0-9]*") // fails only for a malformed pattern
		return !slices.ContainsFunc(processes, func(process string) bool {
			if !slices.Contains(fuseHelpers, program.NameOf(process)) {
				return false
			}
			args, _ := os.ReadFile(process + "/cmdline") // empty if it has exited
			return strings.Contains(string(args), d.export())
		})
	})
}

func TestFuseHelpersLeaveTheCgroup(t *testing.T) {
	needFuse(t)
	t.Parallel()
	gateway, _ := serveUntil(t, exports{-1})
	d := Disk{Name: "fuse", ID: uuid.NewString(), Reservation: uuid.NewString(), Patience: time.Hour, Fuse: true, Gateway: gateway}
	t.Cleanup(func() { fuse{}.disconnect(d) })
	if _, err := (fuse{}).connect(t.Context(), d); err != nil {
		t.Fatal(err)
	}
	for _, root := range []string{"cgroup.procs", "memory/cgroup.procs"} { // versions 2 and 1
		dir := t.TempDir()
		if d.fuseDevice().LeaveCgroup(dir) == nil {
			t.Error("no error without a hierarchy")
		}
		procs := filepath.Join(dir, root)
		if err := errors.Join(os.MkdirAll(filepath.Dir(procs), 0o700), os.WriteFile(procs, nil, 0o600), d.fuseDevice().LeaveCgroup(dir)); err != nil {
			t.Fatal(err)
		}
		if pid, _ := os.ReadFile(procs); !slices.Contains(fuseHelpers, program.NameOf("/proc/"+string(pid))) {
			t.Errorf("%s received %q, which is not a helper", root, pid)
		}
	}
}

// disconnect kills the helpers, even while the gateway is down and a read is blocked.
func TestFuseEndsItsPrograms(t *testing.T) {
	needFuse(t)
	t.Parallel()
	gateway, stop := serveUntil(t, exports{-1})
	d := Disk{Name: "fuse", ID: uuid.NewString(), Reservation: uuid.NewString(), Patience: time.Hour, Fuse: true, Gateway: gateway}
	t.Cleanup(func() { fuse{}.disconnect(d) })
	device, err := fuse{}.connect(t.Context(), d)
	if err != nil {
		t.Fatal(err)
	}
	if !d.fuseDevice().Running() {
		t.Error("not all helpers are running")
	}
	stop()
	waits := exec.Command("dd", "if="+device, "of=/dev/null", "iflag=direct", "bs=4096", "count=1", "skip=4096")
	if err := waits.Start(); err != nil {
		t.Fatal(err)
	}
	polltest.Await(t, "the read to block", func() bool {
		state, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", waits.Process.Pid))
		return strings.Contains(string(state), ") D ")
	})
	if err := (fuse{}).disconnect(d); err != nil {
		t.Error(err)
	}
	waits.Wait()
	awaitEnd(t, d)
}

// A disk names its timeout, unless the gateway is too old for that.
func TestDialNamesTheTimeout(t *testing.T) {
	t.Parallel()
	for reservation, want := range map[string]string{"new": "disk:new//io-timeout=90", "old": "disk:old"} {
		d := Disk{Gateway: serve(t, exports{-1}), Reservation: reservation, Patience: 90 * time.Second}
		conn, export, err := d.dial(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		conn.Close()
		if export != want {
			t.Errorf("opened %q, want %q", export, want)
		}
	}
}
