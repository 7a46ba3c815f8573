package fsm

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/google/uuid"
	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const gib = 1 << 30

// skipIfShort skips a long test in the quick tier and with -short. It has no concurrency for the race detector to check.
func skipIfShort(t *testing.T) {
	t.Helper()
	if tier.Short() {
		t.Skip("long and sequential")
	}
}

// id is the n-th of the UUIDs that tests use.
func id(n uint64) (u uuid.UUID) {
	binary.BigEndian.PutUint64(u[8:], n)
	return u
}

// open opens a state without fsync, and checks its invariants when the test ends.
func open(t testing.TB) *FSM {
	t.Helper()
	f, err := Open(filepath.Join(t.TempDir(), "state"))
	if err != nil {
		t.Fatal(err)
	}
	f.db.NoSync = true
	t.Cleanup(func() {
		if err := f.Check(); err != nil {
			t.Errorf("Check: %v", err)
		}
		if err := f.Close(); err != nil {
			t.Errorf("Close: %v", err)
		}
	})
	return f
}

// apply applies one command, and verifies that a rejection changes nothing.
func apply(t testing.TB, f *FSM, c Command) (any, error) {
	t.Helper()
	before := dump(f)
	r := f.Apply([]LogEntry{{Index: f.Applied() + 1, Data: Encode(c, Format)}})[0]
	if r.Err != nil {
		if diff := cmp.Diff(before, dump(f)); diff != "" {
			t.Fatalf("%#v was refused (%v) but changed (-before +after):\n%s", c, r.Err, diff)
		}
	}
	return r.Value, r.Err
}

// do applies commands that must succeed, and returns the value of the last.
func do(t testing.TB, f *FSM, commands ...Command) (value any) {
	t.Helper()
	for _, c := range commands {
		var err error
		if value, err = apply(t, f, c); err != nil {
			t.Fatalf("%#v: %v", c, err)
		}
	}
	return value
}

// admitted returns the command that the leader would log for c.
func admitted(f *FSM, c Command) (Command, error) {
	entry, err := f.Admit(c)
	if err != nil {
		return nil, err
	}
	return decode(entry)
}

// dump is everything in the state but the applied index.
func dump(f *FSM) (all map[string]string) {
	f.View(func(s *State) error { all = contents(s); return nil })
	return all
}

// treeName stands for the bucket of the entries in the index tree.
const treeName = "tree"

func contents(s *State) map[string]string {
	all := map[string]string{}
	for _, name := range bucketsOf(s.Format()) {
		s.bucket(name).forEach(func(k, v []byte) error {
			all[name+" "+string(k)] = string(v)
			return nil
		})
	}
	if !s.storesIndex() {
		s.walkIndex(func(k, v []byte) { all[treeName+" "+string(k)] = string(v) })
	}
	delete(all, bucketMeta+" "+metaApplied)
	return all
}

// ask runs a query that must succeed.
func ask[T any](t testing.TB, f *FSM, query func(*State) (T, error)) T {
	t.Helper()
	var got T
	if err := f.View(func(s *State) (err error) { got, err = query(s); return err }); err != nil {
		t.Fatal(err)
	}
	return got
}

func volume(t testing.TB, f *FSM, path string) Volume {
	t.Helper()
	return ask(t, f, func(s *State) (Volume, error) { return s.Volume(Root, path) })
}

// kind is the kind of a refusal, 0 for none.
func kind(t failer, err error) Kind {
	t.Helper()
	if err == nil {
		return 0
	}
	var e *Error
	if !errors.As(err, &e) {
		t.Fatalf("%v is no *Error", err)
	}
	if e.Detail == "" || strings.Contains(e.Detail, "%!") {
		t.Errorf("refusal of kind %d without a sentence: %q", e.Kind, e.Detail)
	}
	return e.Kind
}

func TestEntriesAreAppliedOnce(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "state")
	f, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	entries := []LogEntry{
		{Index: 3, Data: Encode(CreateVolume{User: "ann", Path: "/a", Size: gib}, Format)},
		{Index: 5, Data: Encode(CreateSnapshot{User: "ann", Path: "/a", Name: "s", UUID: id(1)}, Format)},
		{Index: 6, Data: Encode(DeleteSnapshot{User: "ann", UUID: id(1)}, Format)},
	}
	if got := f.Apply(entries[:2]); got[0].Err != nil || got[1].Err != nil {
		t.Fatal(got)
	}
	if got := f.Apply(entries); got[0] != (Result{}) || got[1] != (Result{}) || got[2].Err != nil {
		t.Fatalf("results of entries 3 to 6 after 5: %+v", got)
	}
	want := dump(f)
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	if f, err = Open(path); err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if f.Applied() != 6 {
		t.Errorf("applied %d after reopening, want 6", f.Applied())
	}
	f.Apply(entries)
	if diff := cmp.Diff(want, dump(f)); diff != "" {
		t.Errorf("entries were applied again (-want +got):\n%s", diff)
	}
}

func TestUnknownEntryStopsApply(t *testing.T) {
	t.Parallel()
	f := open(t)
	good := Encode(CreateDir{User: "ann", Path: "/d"}, oldestFormat)
	packed := Encode(CreateDir{User: "ann", Path: "/d"}, binaryFormat)
	newer := append([]byte{good[0], good[1] + 1}, good[2:]...)
	for name, data := range map[string][]byte{
		"empty":         {},
		"zero type":     {0, 1, '{', '}'},
		"unknown type":  {byte(len(commands)), 1, '{', '}'},
		"newer version": newer,
		"not JSON":      {good[0], good[1], '{'},
		"unknown field": append(good[:2:2], `{"User":"ann","Path":"/d","Color":"red"}`...),
		"more behind":   append(bytes.Clone(good), '{', '}'),
		"wrong type":    append(good[:2:2], `{"User":7}`...),

		"only the mark":          {binaryMark},
		"truncated binary":       packed[:len(packed)-1],
		"unknown field's number": append(packed[:3:3], 100, 1, 0),
		"more behind binary":     append(bytes.Clone(packed), 0),
		"two binary keys":        Encode(Once{Command: Once{Command: CreateDir{}}}, binaryFormat),
	} {
		before := dump(f)
		for _, r := range f.Apply([]LogEntry{{Index: f.Applied() + 1, Data: good}, {Index: f.Applied() + 2, Data: data}}) {
			if refusal := new(Error); r.Err == nil || errors.As(r.Err, &refusal) {
				t.Errorf("%s: %+v", name, r)
			}
		}
		if diff := cmp.Diff(before, dump(f)); diff != "" {
			t.Errorf("%s: a part of the batch was applied:\n%s", name, diff)
		}
	}
	do(t, f, CreateDir{User: "ann", Path: "/d"}) // still works
}

// If the file cannot grow, the results report it and no entry is applied.
func TestFileCannotGrow(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, CreateDir{User: "ann", Path: "/d"})
	before, size := dump(f), f.db.MaxSize
	f.db.MaxSize = 1
	var batch []LogEntry
	for i := range uint64(1000) {
		batch = append(batch, LogEntry{Index: 2 + i, Data: Encode(CreateDir{User: "ann", Path: fmt.Sprint("/", i)}, Format)})
	}
	if last := f.Apply(batch)[999]; !errors.Is(last.Err, bbolterrors.ErrMaxSizeReached) || !strings.Contains(last.Err.Error(), f.path) {
		t.Errorf("result with a full database = %+v, want ErrMaxSizeReached with the path", last)
	}
	f.db.MaxSize = size
	if diff := cmp.Diff(before, dump(f)); diff != "" || f.Applied() != 1 {
		t.Errorf("a part was applied:\n%s", diff)
	}
}

func TestEveryCommandIsInTheTable(t *testing.T) {
	t.Parallel()
	for i, row := range commands[1:] {
		c, err := decode(Encode(row.command, Format))
		if diff := cmp.Diff(row.command, c, cmpopts.EquateComparable(netip.Addr{}, netip.Prefix{})); err != nil || diff != "" {
			t.Errorf("type %d: %v, came back as (-want +got):\n%s", i+1, err, diff)
		}
	}
	if len(types) != len(commands)-1 {
		t.Errorf("%d type bytes for %d commands", len(commands)-1, len(types))
	}
}

func TestRestoreRejectsTruncatedCopy(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, CreateVolume{User: "ann", Path: "/a", Size: gib})
	var whole bytes.Buffer
	if _, err := f.WriteTo(&whole); err != nil {
		t.Fatal(err)
	}
	do(t, f, CreateVolume{User: "ann", Path: "/b", Size: gib})
	want := dump(f)
	for _, n := range []int{0, 100, 4096, whole.Len() / 2, whole.Len() - 1} {
		if err := f.Restore(bytes.NewReader(whole.Bytes()[:n]), nil); err == nil {
			t.Errorf("restored from the first %d of %d bytes", n, whole.Len())
		}
		if diff := cmp.Diff(want, dump(f)); diff != "" {
			t.Fatalf("changed by a copy of %d bytes:\n%s", n, diff)
		}
	}
	if err := f.Restore(&whole, nil); err != nil {
		t.Fatal(err)
	}
	if f.Applied() != 1 {
		t.Errorf("applied %d after restoring a copy of 1", f.Applied())
	}
	if _, err := os.Stat(f.path + ".tmp"); err == nil {
		t.Error("a temporary file is left")
	}
	if info, err := os.Stat(f.path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the restored file is %v, %v: others must not read it", info.Mode(), err)
	}
	f.db.NoSync = true
	do(t, f, CreateVolume{User: "ann", Path: "/b", Size: 2 * gib})
}

func TestOpenRefusesForeignFiles(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "state")
	f, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	f.Apply(nil)
	err = f.committed().Update(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte(bucketMeta)).Put(keyFormat, []byte(number(Format+1)))
	})
	newer := sealUnverified(t, f)
	if err := errors.Join(err, f.Close(), os.WriteFile(path, newer, 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(path); !errors.Is(err, ErrNewerFormat) {
		t.Errorf("a file of a newer format: %v", err)
	}
}

// sealUnverified returns a sealed copy of any state, as another version could write it.
func sealUnverified(t *testing.T, f *FSM) []byte {
	t.Helper()
	var content bytes.Buffer
	if err := f.committed().View(func(tx *bbolt.Tx) error { _, err := tx.WriteTo(&content); return err }); err != nil {
		t.Fatal(err)
	}
	sum := sha256.Sum256(content.Bytes())
	return append(content.Bytes(), seal(sum[:])...)
}

// A copy written during Apply is a consistent state.
func TestCopiesAndViewsAreConsistent(t *testing.T) {
	t.Parallel()
	f, g := open(t), open(t)
	var wg sync.WaitGroup
	stop := make(chan struct{})
	wg.Go(func() {
		for i := uint64(1); ; i++ {
			select {
			case <-stop:
				return
			default:
			}
			do(t, f, CreateVolume{User: "ann", Path: fmt.Sprintf("/%d", i%50), Size: gib}, Delete{User: "ann", Path: fmt.Sprintf("/%d", i%50)})
		}
	})
	for range 8 {
		var copied bytes.Buffer
		if _, err := f.WriteTo(&copied); err != nil {
			t.Error(err)
		}
		if err := g.Restore(&copied, nil); err != nil {
			t.Error(err)
		}
		if err := g.Check(); err != nil {
			t.Error(err)
		}
		if err := f.Check(); err != nil {
			t.Error(err)
		}
	}
	close(stop)
	wg.Wait()
}

// A log gives the same digest whether it is applied entry by entry, in batches, twice, or through a
// restored copy.
func TestEqualLogsGiveEqualStates(t *testing.T) {
	t.Parallel()
	seed := testSeed(t)
	entries := 1500
	if tier.Short() {
		entries = 200
	}
	log := randomLog(t, rand.New(rand.NewPCG(seed, 1)), entries)
	rng := rand.New(rand.NewPCG(seed, 2))

	single := open(t)
	for _, e := range log {
		single.Apply([]LogEntry{e})
	}
	want, err := single.Digest()
	if err != nil {
		t.Fatal(err)
	}
	for name, f := range map[string]*FSM{"batches": open(t), "repetition": open(t), "copy": open(t)} {
		for at := 0; at < len(log); {
			end := min(len(log), at+1+rng.IntN(30))
			start := at
			if name == "repetition" {
				start = max(0, at-rng.IntN(30))
			}
			f.Apply(log[start:end])
			at = end
			if name == "copy" && rng.IntN(5) == 0 {
				other := open(t)
				var copied bytes.Buffer
				if _, err := f.WriteTo(&copied); err != nil {
					t.Fatal(err)
				}
				if err := other.Restore(&copied, nil); err != nil {
					t.Fatal(err)
				}
				other.db.NoSync = true
				f = other
			}
		}
		if got, err := f.Digest(); err != nil || got != want {
			t.Errorf("%s: digest %x, %v, want %x", name, got, err, want)
		}
	}
	do(t, single, CreateDir{User: "ann", Path: "/one-more"})
	if got, _ := single.Digest(); got == want {
		t.Error("a change does not change the digest")
	}
}
