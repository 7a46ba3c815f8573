package fsm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/mutants"
)

var flips = flag.Int("flips", 100, "the number of rounds of TestRandomFlips and TestSoundTreesPass")

// A victim is an open state whose memory a test damages.
type victim struct {
	*FSM
	t *testing.T
}

// newVictim returns a state with the volumes /v00 to /v99, which have one snapshot each.
func newVictim(t *testing.T, format uint64) victim {
	f, err := Rebuild(filepath.Join(t.TempDir(), "state"), func(*FSM) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.committed().Close() })

	commands := []Command{Upgrade{Format: format}}
	for i := range uint64(100) {
		path := fmt.Sprintf("/v%02d", i)
		commands = append(commands, CreateVolume{User: "ann", Path: path, Size: gib}, CreateSnapshot{User: "ann", Path: path, Name: "s", UUID: id(i + 1)})
	}
	for _, r := range applyAll(f, commands...) {
		if r.Err != nil {
			t.Fatal(r.Err)
		}
	}
	return victim{f, t}
}

func (v victim) check(err error) {
	v.t.Helper()
	if err != nil {
		v.t.Fatal(err)
	}
}

// image returns the bytes of the file, without any check.
func (v victim) image() []byte {
	var image bytes.Buffer
	v.check(v.committed().View(func(tx *bbolt.Tx) error { _, err := tx.WriteTo(&image); return err }))
	return image.Bytes()
}

// hasBranchPage reports whether the bucket of the volumes has a branch page.
func (v victim) hasBranchPage() bool {
	var stats bbolt.BucketStats
	v.check(v.committed().View(func(tx *bbolt.Tx) error { stats = tx.Bucket([]byte("volumes")).Stats(); return nil }))
	return stats.BranchPageN > 0
}

func (v victim) poke(offset int, data ...byte) {
	_, err := v.committed().file.WriteAt(data, int64(offset))
	v.check(err)
}

// replace overwrites each occurrence of a text in the file.
func (v victim) replace(old, new string) {
	metaPages := 2 * v.committed().Info().PageSize
	pages := v.image()[metaPages:]
	if !bytes.Contains(pages, []byte(old)) {
		v.t.Fatalf("the file does not contain %q", old)
	}
	v.poke(metaPages, bytes.ReplaceAll(pages, []byte(old), []byte(new))...)
}

// edit changes a bucket without updating any checksum.
func (v victim) edit(name string, fn func(*bbolt.Bucket) error) {
	v.check(v.committed().Update(func(tx *bbolt.Tx) error { return fn(tx.Bucket([]byte(name))) }))
}

// update runs fn like a command.
func (v victim) update(fn func(*State)) error {
	return v.committed().update(func(s *State) error { fn(s); return nil })
}

// view runs fn like a query.
func (v victim) view(fn func(*State)) error {
	return v.committed().view(func(s *State) error { fn(s); return nil })
}

func (v victim) verify() error { return Verify(bytes.NewReader(v.image())) }

// isDamage reports whether callers take err for damage, and for nothing else.
func isDamage(err error) bool {
	_, refusal := errors.AsType[*Error](err)
	return errors.Is(err, chunk.ErrDamaged) && !refusal && !errors.Is(err, ErrNewerFormat)
}

func expectDamage(t *testing.T, what string, err error) {
	t.Helper()
	if !isDamage(err) {
		t.Fatalf("%s: got %v, want damage", what, err)
	}
}

func TestChangedBytesAreDamage(t *testing.T) {
	t.Parallel()
	format := func(n uint64) string { return "format" + number(n) }
	for name, c := range map[string][2]string{
		"value":             {"\x04/v07", "\x04/v06"},
		"bucket's name":     {"volumes", "volumer"},
		"meta bucket":       {"meta", "metc"},
		"key of the format": {"format", "formau"},
		"older format":      {format(Format), format(checksumFormat - 1)},
		"newer format":      {format(Format), format(Format ^ 64)},
		"much older format": {format(Format), format(Format ^ 8)},
	} {
		t.Run(name, func(t *testing.T) {
			v := newVictim(t, Format)
			v.replace(c[0], c[1])

			expectDamage(t, "View", v.View(func(s *State) error { _, err := s.Volume(Root, "/v07"); return err }))
			expectDamage(t, "Apply", applyAll(v.FSM, Delete{User: "ann", Path: "/v07"})[0].Err)
			_, err := v.Digest()
			expectDamage(t, "Digest", err)
			expectDamage(t, "Verify", v.verify())
			expectDamage(t, "Check", v.Check())
		})
	}
}

// The keys stay in order, so only the checksum of a neighbor reveals the hidden record.
func TestHiddenRecord(t *testing.T) {
	t.Parallel()
	key := []byte("key-5")
	for name, use := range map[string]func(table){
		"get":           func(b table) { b.Get(key) },
		"put":           func(b table) { b.Put(key, key) },
		"delete":        func(b table) { b.Delete(key) },
		"before":        func(b table) { b.before(key) },
		"seek":          func(b table) { b.cursor().Seek(key) },
		"end of a scan": func(b table) { c := b.cursor(); c.First(); c.Next() },
	} {
		for _, flipped := range []string{"key-4", "key-7"} {
			v := newVictim(t, Format)
			v.check(v.update(func(s *State) {
				for _, k := range []string{"key-1", "key-5", "key-9"} {
					must(s.bucket(bucketTerms).Put([]byte(k), nil))
				}
			}))
			v.replace("key-5", flipped)
			expectDamage(t, name+" beside "+flipped, v.update(func(s *State) { use(s.bucket(bucketTerms)) }))
			expectDamage(t, name+" in a view beside "+flipped, v.view(func(s *State) { use(s.bucket(bucketTerms)) }))
		}
	}
}

// A page that refers to itself would overflow the stack, and a changed key would send a search to the wrong page.
func TestDamagedBranch(t *testing.T) {
	t.Parallel()
	const count, second, child = 10, 32, 8 // offsets in a page and in its element; see bolt.Check
	for _, fault := range []string{"count", "key", "cycle"} {
		v := newVictim(t, 10) // these checks need no checksums
		var root uint64
		v.edit("volumes", func(b *bbolt.Bucket) error { root = uint64(b.RootPage()); return nil })
		page, image := int(root)*v.committed().Info().PageSize, v.image()
		key := page + second + int(binary.LittleEndian.Uint32(image[page+second:]))
		switch fault {
		case "cycle":
			v.poke(page+second+child, binary.LittleEndian.AppendUint64(nil, root)...)
		case "count":
			v.poke(page+count, 1)
			expectDamage(t, "count, hit in a view", v.view(func(s *State) { s.volume(3) }))
			expectDamage(t, "count, hit", v.update(func(s *State) { s.volume(3) }))
		case "key":
			v.poke(key+7, image[key+7]+2)
		}

		expectDamage(t, fault+", get", v.update(func(s *State) { load[Volume](s, image[key:key+8]) }))
		expectDamage(t, fault+", scan", v.update(func(s *State) { all[Volume](s) }))
	}
}

// A flipped bit can make a bucket name one of its leaves as its root. That is a well-formed tree without most records.
func TestLeafAsRootIsDamage(t *testing.T) {
	t.Parallel()
	const firstChild = 24 // the offset in a branch; see bolt.Check
	for name, lastCommit := range map[string]func(victim){
		"a command": func(v victim) { applyAll(v.FSM, CreateDir{User: "ann", Path: "/d"}) },
		"a restore": func(v victim) { v.check(v.Restore(bytes.NewReader(v.image()), nil)) },
		"an update": func(v victim) { v.check(v.update(func(*State) {})) },
	} {
		v := newVictim(t, Format)
		lastCommit(v)

		var root uint64
		v.check(v.view(func(s *State) { root = uint64(s.transaction().bucket("snapshots").raw.RootPage()) }))
		leaf := v.image()[int(root)*v.committed().Info().PageSize+firstChild:][:8]
		v.replace(string(binary.LittleEndian.AppendUint64([]byte("snapshots"), root)), "snapshots"+string(leaf))

		scan := func(s *State) { all[Snapshot](s) }
		expectDamage(t, "a view after "+name, v.view(scan))
		expectDamage(t, "an update after "+name, v.update(scan))

		// This commit copies the wrong number, without reading that bucket.
		v.check(applyAll(v.FSM, CreateDir{User: "ann", Path: "/e"})[0].Err)
		expectDamage(t, "a later view after "+name, v.view(scan))
		expectDamage(t, "a command after "+name, applyAll(v.FSM, DeleteSnapshot{User: "ann", UUID: id(100)})[0].Err)
	}
}

func TestVerifyFindsDamage(t *testing.T) {
	t.Parallel()
	first := id(1)
	lose := func(v victim) { v.edit("snapshots", func(b *bbolt.Bucket) error { return b.Delete(first[:]) }) }
	for name, c := range map[string]struct {
		format uint64
		harm   func(victim)
	}{
		"lost record": {Format, lose},
		"lost bucket": {Format, func(v victim) {
			v.check(v.committed().Update(func(tx *bbolt.Tx) error { return tx.DeleteBucket([]byte("snapshots")) }))
		}},
		"outdated record": {Format, func(v victim) {
			var old []byte
			v.edit("snapshots", func(b *bbolt.Bucket) error { old = bytes.Clone(b.Get(first[:])); return nil })
			applyAll(v.FSM, DeleteSnapshot{User: "ann", UUID: first})
			v.edit("snapshots", func(b *bbolt.Bucket) error { return b.Put(first[:], old) })
		}},
		"short record": {Format, func(v victim) {
			v.edit("snapshots", func(b *bbolt.Bucket) error { return b.Put(first[:], []byte{1}) })
		}},
		"lost snapshot":  {10, lose},
		"renamed bucket": {10, func(v victim) { v.replace("tokens", "tokenr") }},
		"invalid JSON":   {10, func(v victim) { v.replace(`"/v07"`, `#/v07"`) }},
		"wrong ID":       {10, func(v victim) { v.replace(`"ID":7,`, `"ID":6,`) }},
	} {
		v := newVictim(t, c.format)
		v.check(v.verify())
		c.harm(v)
		expectDamage(t, name, v.verify())
	}
}

func TestIndexEntryWithoutRecord(t *testing.T) {
	t.Parallel()
	const first = 3 // the ID of /v00
	for name, c := range map[string]struct {
		bucket string
		query  func(*State)
	}{
		"purge":       {"snapshots", func(s *State) { s.Purge(first) }},
		"snapshots":   {"snapshots", func(s *State) { s.Snapshots(SnapshotFilter{}, Page{Limit: 1}) }},
		"volume":      {"volumes", func(s *State) { s.volume(first) }},
		"tasks":       {"tasks", func(s *State) { s.tasksAt("/clone") }},
		"writer":      {"attachments", func(s *State) { s.Writer(first) }},
		"holders":     {"attachments", func(s *State) { s.Holders(first) }},
		"attachments": {"attachments", func(s *State) { s.AttachmentsOf(first) }},
		"chunkserver": {"nodes", func(s *State) { register(1, "").apply(s) }},
	} {
		v := newVictim(t, Format)
		applyAll(v.FSM, register(1, ""), Clone{User: "ann", Path: "/v00", Name: "s", Destination: "/clone", UUID: id(99)})
		v.check(v.update(func(s *State) { put(s, Attachment{ID: 1, Volume: first}) }))
		v.edit(c.bucket, func(b *bbolt.Bucket) error { key, _ := b.Cursor().First(); return b.Delete(key) })
		expectDamage(t, name, v.update(c.query))
	}
}

func TestPanicIsDamageOnlyOnDamagedState(t *testing.T) {
	t.Parallel()
	v := newVictim(t, 10)
	func() {
		defer func() {
			if cause := recover(); cause != "bug" {
				t.Errorf("the panic on a sound state became %v", cause)
			}
		}()
		v.View(func(*State) error { panic("bug") })
	}()

	// The conversion of this value to a UUID panics.
	v.check(v.update(func(s *State) { s.addEntry(indexEntry{byDestination, text("/new"), "x", "\x01"}) }))
	expectDamage(t, "View", v.View(func(s *State) error { s.tasksAt("/new"); return nil }))
	expectDamage(t, "Apply", applyAll(v.FSM, Clone{User: "ann", Path: "/v00", Name: "s", Destination: "/new", UUID: id(99)})[0].Err)
}

// The counts of a ranked index depend on Prev, and must not depend on how the log is split into transactions.
func TestPrevSkipsEmptiedPages(t *testing.T) {
	t.Parallel()
	f := open(t) // its cleanup checks the counts
	do(t, f, Upgrade{Format: derivedIndexFormat - 1})
	emptyPages(f)
}

// Format 10 miscounts as version 0.7.0 does. Its backups are valid nevertheless, and the upgrade corrects the counts.
func TestWrongSpansAreNoDamage(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: 10})
	emptyPages(f)
	if f.Check() == nil {
		t.Fatal("the counts are right, so they differ from those of an older server")
	}

	var saved bytes.Buffer
	if err := errors.Join(f.Backup(&saved), CheckBackup(&saved, func(*State) error { return nil })); err != nil {
		t.Error(err)
	}
	do(t, f, Upgrade{Format: derivedIndexFormat - 1})
}

// emptyPages deletes so many directories in one transaction that pages of the counts become empty.
func emptyPages(f *FSM) {
	var create, remove []Command
	for i := range 1000 {
		path := fmt.Sprintf("/%0250d", i)
		create = append(create, CreateDir{User: "ann", Path: path})
		remove = append(remove, Delete{User: "ann", Path: path})
	}
	applyAll(f, create...)
	applyAll(f, remove[200:800]...)
}

// After one flipped bit, each read and each command gives the right result or reports damage. Format 10 can give
// wrong results, but the process must survive.
func TestRandomFlips(t *testing.T) {
	t.Parallel()
	seed := testSeed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	for _, format := range []uint64{10, derivedIndexFormat - 1, Format} {
		v := newVictim(t, format)
		if !v.hasBranchPage() {
			t.Fatalf("at format %d, the volumes fit on one page, so no flip would hit a branch: add volumes", format)
		}

		image, steps := v.image(), flipSteps(v)
		var want []string
		for _, step := range steps {
			result, err := step()
			v.check(err)
			want = append(want, result)
		}

		noticed := 0
		for range *flips {
			v.check(v.Restore(bytes.NewReader(image), nil))
			offset, bit := v.flipUsedBit(rng)
			verified := v.verify()
			if verified != nil {
				noticed++
			}
			for i, step := range steps {
				got, err := step()
				right := err == nil && got == want[i]
				reported := isDamage(err) && isDamage(verified)
				if format >= checksumFormat && !right && !reported {
					t.Fatalf("seed %d: after bit %d of byte %d, step %d gives %.80q, %v, and Verify %v", seed, bit, offset, i, got, err, verified)
				}
			}
		}
		t.Logf("format %d: Verify has noticed %d of %d flips", format, noticed, *flips)
	}
}

// flipUsedBit flips a bit outside the meta pages and the runs of zeros.
func (v victim) flipUsedBit(rng *rand.Rand) (offset, bit int) {
	image, first := v.image(), 2*v.committed().Info().PageSize
	for {
		offset, bit = first+rng.IntN(len(image)-first), rng.IntN(8)
		if [16]byte(image[offset&^15:]) != [16]byte{} {
			v.poke(offset, image[offset]^1<<bit)
			return offset, bit
		}
	}
}

// flipSteps returns a lookup of all records, a scan of them, a listing, and some commands.
func flipSteps(v victim) []func() (string, error) {
	keys := slices.Sorted(maps.Keys(dump(v.FSM)))
	query := func(fn func(*State) []byte) func() (string, error) {
		return func() (result string, err error) {
			err = v.View(func(s *State) error { result = string(fn(s)); return nil })
			return result, err
		}
	}
	lookUpAll := func(s *State) (found []byte) {
		for _, k := range keys {
			name, key, _ := strings.Cut(k, " ")
			var value []byte
			if name == treeName {
				value = s.indexTree().Get([]byte(key))
			} else {
				value = s.bucket(name).Get([]byte(key))
			}
			found = fmt.Appendf(found, "%t %s", value != nil, value)
		}
		return found
	}
	list := func(s *State) []byte {
		files, total, err := s.List("ann", "/", Page{Offset: 20, Limit: 5})
		return fmt.Append(marshalJSON(files), total, err)
	}
	change := func() (string, error) {
		results := applyAll(v.FSM, DeleteSnapshot{User: "ann", UUID: id(9)}, CreateVolume{User: "ann", Path: "/v20", Size: 2 * gib},
			Clone{User: "ann", Path: "/v30", Name: "s", Destination: "/v30a", Lazy: true, UUID: id(99)}, Delete{User: "ann", Path: "/v30a"})
		return string(marshalJSON(results)), results[len(results)-1].Err
	}
	scanAll := func(s *State) []byte { return fmt.Append(nil, contents(s)) }
	return []func() (string, error){query(lookUpAll), query(scanAll), query(list), change}
}

func TestChecksumMutants(t *testing.T) {
	var all []mutants.Mutant
	edit := func(by, file, old, new string) {
		all = append(all, mutants.Mutant{Name: old, File: file, Old: old, New: new, By: by})
	}
	skip := func(by, file string, conditions ...string) {
		for _, c := range conditions {
			edit(by, file, c, "false && ("+c+")")
		}
	}
	skip("TestChangedBytesAreDamage", "checksum.go", "sum != b.checksum(key, value)")
	skip("TestFormatIsNeverMisread", "checksum.go", "copied != formatCopy(format)")
	skip("TestChangedBytesAreDamage", "database.go", "formatIsFlipped(meta, n)")
	edit("TestHiddenRecord", "checksum.go", "castagnoli, key)", "castagnoli, nil)")
	edit("TestHiddenRecord", "bucket.go", "b.unpack(b.finder.rawSeek(key))", "b.finder.rawSeek(key)")
	edit("TestHiddenRecord", "bucket.go", "b.unpack(b.finder.rawPrev())", "")
	edit("TestHiddenRecord", "bucket.go", "b.verifyGap(key)", "")
	edit("TestHiddenRecord", "bucket.go", "b.finder.verified(found, stored)", "")
	edit("TestHiddenRecord", "bucket.go", "b.finder.verified(b.finder.rawPrev())", "")
	edit("TestHiddenRecord", "bucket.go", "b.finder.verified(b.finder.rawSeek(key))", "b.finder.rawSeek(key)")
	edit("TestHiddenRecord", "bucket.go", "c.verified(c.rawNext())", "c.rawNext()")
	skip("TestHiddenRecord", "bucket.go", "!bytes.Equal(key, from)")
	edit("TestDamagedBranch", "bucket.go", "b.tx.guard.Path(b.name, key, false)", "")
	edit("TestDamagedBranch", "bucket.go", "c.bucket.tx.guard.Path(c.bucket.name, c.at, true)", "")
	edit("TestLeafAsRootIsDamage", "pending.go", "f.db.noteRootsAfter(f.pending.checked.roots, f.pending.checked.opened)", "")
	edit("TestLeafAsRootIsDamage", "roots.go", "maps.Clone(earlier.pages)", "maps.Clone(stored)")
	edit("TestLeafAsRootIsDamage", "pending.go", "f.db.rootsOf(tx)", "nil")
	edit("TestLeafAsRootIsDamage", "database.go", "db.noteRoots()", "")
	edit("TestLeafAsRootIsDamage", "indextree.go", "db.noteRoots()", "")
	edit("TestCounterCacheChangesNothing", "bucket.go", "c.bucket.counters.current(key, stored)", "stored")
	edit("TestCounterCacheChangesNothing", "bucket.go", "delete(b.counters, string(key))", "")
	edit("TestCounterCacheChangesNothing", "counters.go", "c.dirty = c.stored != nil", "c.dirty = true")
	edit("TestEqualLogsGiveEqualStates", "pending.go", "s.checked.writeBackCounters()", "")
	skip("TestPrevSkipsEmptiedPages", "bucket.go", "c.hasPredecessor()")
	skip("TestVerifyFindsDamage", "bucket.go", "total != b.sum()")
	skip("TestVerifyFindsDamage", "checksum.go", "end < 0")
	skip("TestVerifyFindsDamage", "verify.go", "!slices.Contains(buckets, name)", "len(all) < len(buckets)", "!bytes.Equal(parse[R](data).key(), key)")
	edit("TestVerifyFindsDamage", "verify.go", "indexed[Snapshot](s, id)", "_ = id")
	edit("TestIndexEntryWithoutRecord", "snapshot.go", "snapshots[i] = indexed[", "snapshots[i], _ = load[")
	edit("TestMissingRecordStopsTheEntry", "volume.go", "mustExist(err)", "must(err)")
	skip("TestPanicIsDamageOnlyOnDamagedState", "verify.go", "!errors.Is(found, chunk.ErrDamaged)", "c.Format() < checksumFormat")
	edit("TestWrongSpansAreNoDamage", "format.go", "s.recountSpans()", "")
	skip("TestWrongSpansAreNoDamage", "backup.go", "s.Format() < exactSpansFormat")
	edit("TestFlipsInTheTree", "verify.go", "s.walkIndex(func(_, _ []byte) {})", "")
	edit("TestUpgradeChecksTheDroppedPages", "bucket.go", "t.guard.WholeBucket(name)", "")
	skip("TestDigestCoversTheTree", "digest.go", "!s.storesIndex()")
	mutants.Hunt{}.Catch(t, all)
}

// Formats 10 and 11 differ in one bit, which would turn the checksums off.
func TestFormatIsNeverMisread(t *testing.T) {
	t.Parallel()
	for _, format := range []uint64{10, 11} {
		v := newVictim(t, format)
		v.replace("format"+number(format), "format"+number(format^1))
		_, err := v.Admit(Tick{Clock: 1})
		expectDamage(t, fmt.Sprint("format ", format), err)
	}
}
