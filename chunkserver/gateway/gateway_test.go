package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	gocmp "github.com/google/go-cmp/cmp"
	"go.uber.org/goleak"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

func TestMain(m *testing.M) {
	buffer.Spoil(true)
	goleak.VerifyTestMain(m)
}

// fakeVolumes is a set of volumes by path, each with a snapshot of any name. It records the calls
// that it receives.
type fakeVolumes struct {
	mu      sync.Mutex
	stat    map[string]wire.Volume
	diary   []string
	fail    []error       // of the next attachments
	opening chan struct{} // if not nil, attachments wait for it
	closing chan struct{} // if not nil, closing waits for it
	last    *fakeVolume   // the latest attachment
	given   uint64        // attachments
	left    uint64        // the line that gets a volume as it was left to it
	paired  bool          // idle disks get no attachment
}

func (f *fakeVolumes) note(format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.diary = append(f.diary, fmt.Sprintf(format, args...))
}

func (f *fakeVolumes) List(_ context.Context, user string) (paths []string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for path, v := range f.stat {
		if user == "" || v.User == user {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	return paths, nil
}

func (f *fakeVolumes) Stat(_ context.Context, path, snapshot string) (wire.Volume, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	v, ok := f.stat[path]
	if !ok {
		return wire.Volume{}, fmt.Errorf("stat %s: %w", path, wire.ErrNotExist)
	}
	if snapshot != "" {
		v.UUID, v.ReadOnly = fmt.Sprintf("%d@%s", v.ID, snapshot), true
	}
	return v, nil
}

func (f *fakeVolumes) StatReserved(ctx context.Context, reservation string) (wire.Volume, error) {
	return f.Stat(ctx, reservation, "")
}

func (f *fakeVolumes) StatKey(ctx context.Context, key, machine string) (wire.Volume, error) {
	return f.Stat(ctx, key+" on "+machine, "")
}

func (*fakeVolumes) Keep(string) (release func()) { return func() {} }

// Diff reports the data extents of the first volume as the differences.
func (f *fakeVolumes) Diff(of, base attached) (extents, error) {
	f.note("diff %s %s", of.(*fakeVolume).name, base.(*fakeVolume).name)
	return of, nil
}

func (f *fakeVolumes) Attach(ctx context.Context, req wire.Open) (attached, error) {
	f.note("attach %s@%s %v", req.Path, req.Snapshot, req.ReadOnly)
	if f.opening != nil {
		select {
		case <-f.opening:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	v, err := f.Stat(ctx, cmp.Or(req.Path, req.Reservation), req.Snapshot)
	if err == nil && !req.Names(v) {
		err = wire.ErrNotExist
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil && req.Line != 0 && req.Line != f.left {
		err = wire.ErrChanged
	}
	if f.paired && req.Idle {
		return nil, wire.ErrPaired
	}
	if len(f.fail) > 0 {
		err = f.fail[0]
		f.fail = f.fail[1:]
	}
	if err != nil {
		return nil, err
	}
	f.given++
	f.left = cmp.Or(req.Line, f.given)
	f.last = &fakeVolume{world: f, name: cmp.Or(req.Path, req.Reservation) + "@" + req.Snapshot, stat: v, readOnly: req.ReadOnly, line: f.left}
	f.last.life, f.last.kill = context.WithCancelCause(context.Background())
	f.last.wanted, f.last.want = context.WithCancel(context.Background())
	return f.last, nil
}

// rename moves a volume to another path.
func (f *fakeVolumes) rename(from, to string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stat[to] = f.stat[from]
	delete(f.stat, from)
}

// fakeVolume records its calls and returns err.
type fakeVolume struct {
	world    *fakeVolumes
	name     string
	stat     wire.Volume
	readOnly bool
	err      error
	line     uint64
	life     context.Context
	kill     context.CancelCauseFunc
	wanted   context.Context
	want     context.CancelFunc
}

func (v *fakeVolume) Line() uint64          { return v.line }
func (v *fakeVolume) Life() context.Context { return v.life }
func (v *fakeVolume) Size() uint64          { return v.stat.Size }
func (v *fakeVolume) ReadOnly() bool        { return v.readOnly }

func (v *fakeVolume) Read(_ context.Context, off, n uint64) ([]byte, error) {
	v.world.note("read %d %d", off, n)
	return nil, v.err
}

func (v *fakeVolume) WriteAt(_ context.Context, p []byte, off uint64) error {
	v.world.note("write %d %d", off, len(p))
	return v.err
}

func (v *fakeVolume) StartRead(ctx context.Context, off, n uint64, done func([]byte, error)) bool {
	done(v.Read(ctx, off, n))
	return true
}

func (v *fakeVolume) StartWrite(ctx context.Context, p []byte, off uint64, done func(error)) bool {
	done(v.WriteAt(ctx, p, off))
	return true
}

func (v *fakeVolume) SetSpaceTimeout(d time.Duration) { v.world.note("timeout %v", d) }
func (*fakeVolume) ShortOfSpace() bool                { return false }

func (v *fakeVolume) Sync(context.Context) error { return v.err }

func (v *fakeVolume) Pace(context.Context, uint64) error { return v.err }

func (v *fakeVolume) Discard(_ context.Context, off, n uint64) error {
	v.world.note("discard %d %d", off, n)
	return v.err
}

func (v *fakeVolume) Zero(_ context.Context, off, n uint64) error {
	v.world.note("zero %d %d", off, n)
	return v.err
}

func (v *fakeVolume) Extents(context.Context, uint64, uint64, int) ([]volume.Extent, error) {
	return []volume.Extent{{Len: 10, Data: true}, {Len: 20}}, v.err
}

func (v *fakeVolume) Finish(ctx context.Context) error {
	v.world.note("finish %s", v.name)
	return v.Close(ctx)
}

func (v *fakeVolume) Wanted() context.Context { return v.wanted }

func (v *fakeVolume) Yield(ctx context.Context) error {
	defer v.kill(volume.ErrDetached)
	return v.Close(ctx)
}

func (v *fakeVolume) Close(context.Context) error {
	v.world.note("close %s", v.name)
	if v.world.closing != nil {
		<-v.world.closing
	}
	return nil
}

func newFakeVolumes() *fakeVolumes {
	return &fakeVolumes{stat: map[string]wire.Volume{
		"/a":      {ID: 1, User: "ann", Size: 4096},
		"/b":      {ID: 2, User: "bob", Size: 4096},
		"/frozen": {ID: 3, User: "ann", Size: 4096, ReadOnly: true},
		"/d@1/a":  {ID: 4, User: "ann", Size: 4096},
	}}
}

func (f *fakeVolumes) expect(t *testing.T, want ...string) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	if diff := gocmp.Diff(want, f.diary); diff != "" {
		t.Errorf("calls to volumes (-want +got):\n%s", diff)
	}
}

var root = Client{User: fsm.Root}

func mustOpen(t *testing.T, g *Gateway, name string) *Device {
	t.Helper()
	d, err := g.Open(t.Context(), root, name)
	if err != nil {
		t.Fatalf("open %s: %v", name, err)
	}
	return d
}

func mustClose(t *testing.T, d io.Closer) {
	t.Helper()
	if err := d.Close(); err != nil {
		t.Errorf("close: %v", err)
	}
}

func TestAttach(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ name, want string }{
		{"/a", "attach /a@ false"},
		{"a", "attach /a@ false"},
		{"/a@monday", "attach /a@monday true"},
		{"a@monday", "attach /a@monday true"},
		{"/frozen", "attach /frozen@ true"},
		{"/d@1/a", "attach /d@1/a@ false"},
		{"d@1/a@monday", "attach /d@1/a@monday true"},
	} {
		f := newFakeVolumes()
		mustOpen(t, newGateway(f, time.Minute), tt.name)
		f.expect(t, tt.want)
	}
}

// Steps are "+name" (a connection opens) and "-name" (the oldest one closes).
func TestShare(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		steps string
		want  []string
	}{
		{"+/a +/a +/a", []string{"attach /a@ false"}},
		{"+/a +a -/a", []string{"attach /a@ false"}},
		{"+/a +a -/a -/a", []string{"attach /a@ false", "close /a@"}},
		{"+/a -/a +/a", []string{"attach /a@ false", "close /a@", "attach /a@ false"}},
		{"+/a +/b -/a", []string{"attach /a@ false", "attach /b@ false", "close /a@"}},
		{"+/a +/a@s -/a@s", []string{"attach /a@ false", "attach /a@s true", "close /a@s"}},
	} {
		t.Run(tt.steps, func(t *testing.T) {
			t.Parallel()
			f := newFakeVolumes()
			g := newGateway(f, time.Minute)
			open := map[name][]*Device{}
			for _, step := range strings.Fields(tt.steps) {
				n := parseName(step[1:])
				if step[0] == '+' {
					open[n] = append(open[n], mustOpen(t, g, step[1:]))
					continue
				}
				mustClose(t, open[n][0])
				open[n] = open[n][1:]
			}
			f.expect(t, tt.want...)
		})
	}
}

// Clients that have a volume open keep it when another volume takes its name.
func TestNamesChangeHands(t *testing.T) {
	t.Parallel()
	f := newFakeVolumes()
	g := newGateway(f, time.Minute)
	old := mustOpen(t, g, "/a")
	f.rename("/a", "/a.1")
	f.rename("/b", "/a")
	if got := mustOpen(t, g, "/a").what.volume; got != 2 {
		t.Errorf("/a is volume %d, want the one that has the name now", got)
	}
	if got := mustOpen(t, g, "/a.1"); got.attached != old.attached {
		t.Error("opening the volume by its new name does not share its attachment")
	}
	f.expect(t, "attach /a@ false", "attach /a@ false")
}

// If a name is reassigned during Open, the client gets neither volume.
func TestNameChangesHandsWhileOpening(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFakeVolumes()
		f.opening = make(chan struct{})
		g := newGateway(f, time.Minute)
		opened := make(chan error)
		go func() {
			_, err := g.Open(t.Context(), Client{User: "ann"}, "/a")
			opened <- err
		}()
		synctest.Wait()
		f.rename("/b", "/a")
		close(f.opening)
		if err := <-opened; !errors.Is(err, wire.ErrNotExist) {
			t.Errorf("ann opens a name that now refers to bob's volume: %v", err)
		}
		mustOpen(t, g, "/a")
	})
}

// With an unset variable, "/a@$NAME" must not open the live volume.
func TestTrailingAtOpensNothing(t *testing.T) {
	t.Parallel()
	g := newGateway(newFakeVolumes(), time.Minute)
	for _, name := range []string{"/a@", "a@", "/d@1/a@"} {
		_, statErr := g.Stat(t.Context(), Client{User: "ann"}, name)
		_, openErr := g.Open(t.Context(), Client{User: "ann"}, name)
		if !errors.Is(statErr, wire.ErrNotExist) || !errors.Is(openErr, wire.ErrNotExist) {
			t.Errorf("%s: Stat returns %v, and Open %v", name, statErr, openErr)
		}
	}
}

// Users can list and open only their own volumes.
func TestOwners(t *testing.T) {
	t.Parallel()
	f := newFakeVolumes()
	g := newGateway(f, time.Minute)
	for user, own := range map[string][]string{
		"ann": {"/a", "/d@1/a", "/frozen"}, "bob": {"/b"}, "": nil, fsm.Root: {"/a", "/b", "/d@1/a", "/frozen"},
	} {
		c := Client{User: user}
		listed, err := g.List(t.Context(), c)
		if diff := gocmp.Diff(own, listed); err != nil || diff != "" {
			t.Errorf("%q lists %v, %v", user, listed, err)
		}
		for path := range f.stat {
			for _, name := range []string{path, path + "@monday"} {
				_, err := g.Stat(t.Context(), c, name)
				d, openErr := g.Open(t.Context(), c, name)
				if d != nil {
					mustClose(t, d)
				}
				for _, err := range []error{err, openErr} {
					if may := slices.Contains(own, path); may != (err == nil) || !may && !errors.Is(err, errForbidden) {
						t.Errorf("%q opens %s: %v", user, name, err)
					}
				}
			}
		}
	}
}

func TestOpenWaitsForOpening(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFakeVolumes()
		f.opening = make(chan struct{})
		g := newGateway(f, time.Minute)
		opened := make(chan error)
		for range 3 {
			go func() {
				_, err := g.Open(t.Context(), root, "/a")
				opened <- err
			}()
		}
		synctest.Wait()
		f.expect(t, "attach /a@ false")
		close(f.opening)
		for range 3 {
			if err := <-opened; err != nil {
				t.Error(err)
			}
		}
		f.expect(t, "attach /a@ false")
	})
}

func TestOpenAfterFailure(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFakeVolumes()
		f.opening = make(chan struct{})
		f.fail = []error{wire.ErrOccupied}
		g := newGateway(f, time.Minute)
		opened := make(chan error)
		for range 2 {
			go func() {
				_, err := g.Open(t.Context(), root, "/a")
				opened <- err
			}()
		}
		synctest.Wait()
		close(f.opening)
		first, second := <-opened, <-opened
		if errors.Is(first, wire.ErrOccupied) == errors.Is(second, wire.ErrOccupied) || first != nil && second != nil {
			t.Errorf("got %v and %v, want one to fail and the other to try for itself", first, second)
		}
		f.expect(t, "attach /a@ false", "attach /a@ false")
	})
}

func TestOpenWaitsForClosing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFakeVolumes()
		f.closing = make(chan struct{})
		g := newGateway(f, time.Minute)
		first := mustOpen(t, g, "/a")
		closed := make(chan error)
		go func() { closed <- first.Close() }()
		synctest.Wait()

		impatient, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := g.Open(impatient, root, "/a"); !errors.Is(err, context.Canceled) {
			t.Errorf("open while closing, without patience: %v", err)
		}
		opened := make(chan error)
		go func() {
			_, err := g.Open(t.Context(), root, "/a")
			opened <- err
		}()
		synctest.Wait()
		f.expect(t, "attach /a@ false", "close /a@")
		close(f.closing)
		if err := errors.Join(<-closed, <-opened); err != nil {
			t.Error(err)
		}
		f.expect(t, "attach /a@ false", "close /a@", "attach /a@ false")
	})
}

func TestReplaceDetached(t *testing.T) {
	t.Parallel()
	f := newFakeVolumes()
	g := newGateway(f, time.Minute)
	old := mustOpen(t, g, "/a")
	f.last.kill(volume.ErrDetached)
	mustOpen(t, g, "/a")
	mustClose(t, old)
	mustOpen(t, g, "/a") // joins the second
	f.expect(t, "attach /a@ false", "attach /a@ false", "close /a@")
}

func (*fakeVolumes) Admit(context.Context, wire.Admission) error { return nil }

func (*fakeVolumes) Watch(wire.Client, func()) (stop func()) { return func() {} }
