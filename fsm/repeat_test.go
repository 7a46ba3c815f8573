package fsm

import (
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/phrase"
)

// firstTime is when the objects of these tests are created: 2023-11-14T22:13:20Z.
const firstTime = 1_700_000_000_000_000

// creations returns a command for each way to create an object, by the object's name.
func creations(now uint64) map[string]Command {
	return map[string]Command{
		"/new":     CreateVolume{User: "ann", Time: now, Path: "/new", Size: gib},
		"/db@s":    CreateSnapshot{User: "ann", Time: now, Path: "/db", Name: "s", UUID: id(10)},
		"/of-name": Clone{User: "ann", Time: now, Path: "/db", Name: "base", Destination: "/of-name", Lazy: true, UUID: id(11)},
		"/of-head": Clone{User: "ann", Time: now, Path: "/db", Destination: "/of-head", Lazy: true, UUID: id(12), Hidden: id(13)},
		"/newest":  Clone{User: "ann", Time: now, Path: "/log", Image: true, Destination: "/newest", Lazy: true, UUID: id(14)},
		"/db@set": CreateSnapshots{User: "ann", Time: now, Group: id(15), Members: []Member{
			{Path: "/log", Name: "set", UUID: id(16)}, {Path: "/db", Name: "set", UUID: id(17)},
		}},
	}
}

// withCreations returns a state in which each of the creations has taken effect.
func withCreations(t *testing.T, format uint64) *FSM {
	f := open(t)
	do(t, f, Upgrade{Format: format},
		CreateVolume{User: "ann", Path: "/db", Size: gib},
		CreateVolume{User: "ann", Path: "/log", Size: gib},
		CreateSnapshot{User: "ann", Path: "/db", Name: "base", UUID: id(1)})

	first := creations(firstTime)
	for _, object := range []string{"/new", "/db@s", "/of-name", "/of-head", "/db@set", "/newest"} {
		do(t, f, first[object])
	}
	return f
}

func attachWriter(t *testing.T, f *FSM, path string) Grant {
	t.Helper()
	return do(t, f, Attach{Path: path, Gateway: "g", Session: id(9)}).(Grant)
}

func writeAndLeave(t *testing.T, f *FSM, paths ...string) {
	t.Helper()
	for _, path := range paths {
		writer := attachWriter(t, f, path)
		do(t, f, Detach{Attachment: writer.Attachment.ID, Seq: writer.Token.Seq, Closed: true})
	}
}

func finishFlatten(t *testing.T, f *FSM, path string) {
	t.Helper()
	do(t, f, Flatten{User: "ann", Path: path}, FlattenDone{Volume: volume(t, f, path).ID})
}

// checkRepeats repeats each creation in each way. outdated lists the objects that may differ from new ones.
func checkRepeats(t *testing.T, f *FSM, outdated ...string) {
	t.Helper()
	for _, way := range []struct {
		name, key string
		now       uint64
		isRetry   bool
	}{
		{"with a key", "k", firstTime + 1, false},
		{"without a key", "", firstTime + retryWindow, true},
		{"with an automatic key", phrase.AutomaticKeyPrefix, firstTime + retryWindow, true},
		{"on a clock that lags", "", firstTime - 1, true},
		{"after a minute", "", firstTime + retryWindow + 1, false},
		{"after a step of the clock", "", firstTime - retryWindow - 1, false},
	} {
		for object, c := range creations(way.now) {
			if way.key != "" {
				c = once("ann", way.key+object, c)
			}
			result := applyAll(f, c)[0]

			message := WarningOf(result.Value)
			if result.Err != nil {
				message = result.Err.Error()
			}
			differs := slices.Contains(outdated, object)
			namesObject := strings.HasPrefix(message, object+" ") && strings.Contains(message, "2023-11-14T22:13:20Z")
			if kind(t, result.Err) != when(differs && !way.isRetry, Used) || differs != namesObject {
				t.Errorf("the repeat of %s %s: error %v, message %q", object, way.name, result.Err, message)
			}
		}
	}
}

func TestRepeatsReturnNoOldData(t *testing.T) {
	t.Parallel()
	ofSource := []string{"/db@s", "/db@set", "/of-head"}
	for name, c := range map[string]struct {
		change   func(*testing.T, *FSM)
		outdated []string
	}{
		"nothing": {func(*testing.T, *FSM) {}, nil},
		"readers": {func(t *testing.T, f *FSM) {
			do(t, f, Attach{Path: "/db", ReadOnly: true}, Attach{Path: "/new", ReadOnly: true})
		}, nil},
		"flatten":          {func(t *testing.T, f *FSM) { finishFlatten(t, f, "/of-head"); finishFlatten(t, f, "/of-name") }, nil},
		"extended clone":   {func(t *testing.T, f *FSM) { do(t, f, Extend{User: "ann", Path: "/of-head", Size: 2 * gib}) }, nil},
		"extended source":  {func(t *testing.T, f *FSM) { do(t, f, Extend{User: "ann", Path: "/db", Size: 2 * gib}) }, ofSource},
		"writer of source": {func(t *testing.T, f *FSM) { attachWriter(t, f, "/db") }, ofSource},
		"written source":   {func(t *testing.T, f *FSM) { writeAndLeave(t, f, "/db") }, ofSource},
		"written after flatten": {func(t *testing.T, f *FSM) {
			finishFlatten(t, f, "/of-head")
			writeAndLeave(t, f, "/db")
		}, ofSource},
		"rollback of source": {func(t *testing.T, f *FSM) { do(t, f, Recover{User: "ann", Path: "/db", Name: "base", UUID: id(20)}) }, ofSource},
		"written objects": {func(t *testing.T, f *FSM) {
			writeAndLeave(t, f, "/new", "/of-name", "/of-head", "/newest")
		}, []string{"/new", "/of-name", "/of-head", "/newest"}},
		"rollback of object": {func(t *testing.T, f *FSM) {
			do(t, f, CreateSnapshot{User: "ann", Path: "/new", Name: "s", UUID: id(20)}, Recover{User: "ann", Path: "/new", Name: "s", UUID: id(21)})
		}, []string{"/new"}},
		"newer image": {func(t *testing.T, f *FSM) {
			do(t, f, CreateSnapshot{User: "ann", Time: firstTime + 1, Path: "/log", Name: "newer", UUID: id(20)})
		}, []string{"/newest"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := withCreations(t, Format)
			c.change(t, f)
			checkRepeats(t, f, c.outdated...)
		})
	}
}

func TestRepeatsAcrossTheUpgrade(t *testing.T) {
	t.Parallel()
	f := withCreations(t, repeatFormat-1)
	writeAndLeave(t, f, "/db", "/of-name")
	attachWriter(t, f, "/newest")
	afterWriter := CreateSnapshot{User: "ann", Path: "/db", Name: "later", UUID: id(20)}
	do(t, f, afterWriter, once("ann", "old", creations(firstTime)["/db@s"]))

	do(t, f, Upgrade{Format: Format}, once("ann", "unchanged", afterWriter))
	checkRepeats(t, f, "/db@s", "/db@set", "/of-head", "/of-name", "/newest")

	untouched := withCreations(t, repeatFormat-1)
	do(t, untouched, Upgrade{Format: Format})
	checkRepeats(t, untouched)
}

// The writer that a snapshot has cut goes on writing, although it does not attach again.
func TestRepeatOfASnapshotWithAWriter(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/db", Size: gib})
	writer := attachWriter(t, f, "/db").Attachment.ID

	c := CreateSnapshot{User: "ann", Path: "/db", Name: "s", UUID: id(1), Writer: chunk.Token{Attachment: writer, Seq: 2}}
	do(t, f, c, Detach{Attachment: writer, Seq: 2, Closed: true})
	if err := applyAll(f, once("ann", "k", c))[0].Err; kind(t, err) != Used {
		t.Errorf("the repeat: %v", err)
	}
}

func TestRepeatOfACloneWhoseSourceHasLeft(t *testing.T) {
	t.Parallel()
	source := CreateVolume{User: "ann", Path: "/db", Size: gib}
	for name, c := range map[string]struct {
		change []Command
		want   Kind
	}{
		"renamed":  {[]Command{Rename{User: "ann", Path: "/db", Destination: "/old"}}, 0},
		"replaced": {[]Command{Rename{User: "ann", Path: "/db", Destination: "/old"}, source}, Used},
		"purged":   {[]Command{Delete{User: "ann", Path: "/db", Volume: 3, Permanent: true}}, Used},
	} {
		f, clone := open(t), creations(firstTime)["/of-head"]
		do(t, f, Upgrade{Format: Format}, source, clone)
		finishFlatten(t, f, "/of-head")
		do(t, f, c.change...)

		if err := applyAll(f, once("ann", "k", clone))[0].Err; kind(t, err) != c.want {
			t.Errorf("the source was %s: %v", name, err)
		}
	}
}
