package fsm

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/google/uuid"
)

var wholeList = Page{Limit: math.MaxInt}

// churnClones applies random commands to clones of /gold. Many of them are refused.
func churnClones(f *FSM, r *rand.Rand, steps int) {
	for range steps {
		user, path := []string{"ann", Root}[r.IntN(2)], fmt.Sprint("/c", r.IntN(300))
		var v, deleted Volume
		f.View(func(s *State) error {
			v, _ = s.Volume(Root, path)
			if trashed := s.Trashed(); len(trashed) > 0 {
				deleted = s.volume(trashed[0])
			}
			return nil
		})

		clone := Clone{User: user, Snapshot: id(1 + r.Uint64N(2)), Destination: path, Lazy: r.IntN(4) > 0, UUID: uuid.New()}
		choices := []Command{
			clone, clone, clone, Flatten{User: Root, Path: path}, FlattenDone{Volume: v.ID},
			Delete{User: Root, Path: path}, Delete{User: Root, Path: path}, RestoreFile{User: Root, Path: deleted.Path},
			LabelVolume{User: Root, Path: path, Label: []string{"a", "a\x00", ""}[r.IntN(3)]}, ChangeOwner{Path: path, Owner: "bob"},
			Recover{User: user, Snapshot: id(1), UUID: uuid.New(), Undo: new(uint64)},
		}
		f.Apply([]LogEntry{{Index: f.Applied() + 1, Data: Encode(choices[r.IntN(len(choices))], Format)}})
	}
}

func wantPage[T any](t *testing.T, what string, got, all []T, p Page) {
	t.Helper()
	want := all[min(p.Offset, len(all)):]
	if diff := cmp.Diff(want[:min(p.Limit, len(want))], got, cmpopts.EquateEmpty()); diff != "" {
		t.Fatalf("%s, page %+v (-want +got):\n%s", what, p, diff)
	}
}

// Each paged list agrees with a scan, before and after the upgrade that builds its index.
func TestPagesOfClones(t *testing.T) {
	t.Parallel()
	f, r := open(t), rand.New(rand.NewPCG(testSeed(t), 0))
	do(t, f, Upgrade{Format: 10}, CreateVolume{User: "ann", Path: "/gold", Size: gib},
		CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(1)}, CreateSnapshot{User: "ann", Path: "/gold", Name: "v2", UUID: id(2)})

	for _, format := range []uint64{10, 11} {
		do(t, f, Upgrade{Format: format})
		churnClones(f, r, 600)
		f.View(func(s *State) error {
			for range 40 {
				p, user := Page{Offset: r.IntN(1 << r.IntN(8)), Limit: r.IntN(6)}, []string{"ann", "bob", Root}[r.IntN(3)]
				checkTaskPage(t, s, r, user, p)
				checkChildPage(t, s, r.IntN(2) == 0, p)
				checkFilePages(t, s, user, fmt.Sprint("/c", r.IntN(300)), p)
			}
			return nil
		})
	}
}

func checkTaskPage(t *testing.T, s *State, r *rand.Rand, user string, p Page) {
	filter := TaskFilter{
		User:   []string{"", user}[r.IntN(2)],
		Source: []string{"", id(1).String()}[r.IntN(2)],
		Status: []*TaskStatus{nil, new(TaskDone), new(TaskCloning), new(TaskMetaInstalled)}[r.IntN(4)],
		Type:   []*TaskType{nil, nil, new(TaskClone), new(TaskRecover)}[r.IntN(4)],
	}
	all, _ := s.tasks(TaskFilter{}, wholeList)
	all = slices.DeleteFunc(all, func(t Task) bool { return !filter.match(&t) })

	got, total := s.tasks(filter, p)
	wantPage(t, fmt.Sprintf("tasks of %+v", filter), got, all, p)
	if total != len(all) {
		t.Fatalf("%d tasks match %+v, want %d", total, filter, len(all))
	}
}

func checkChildPage(t *testing.T, s *State, trashed bool, p Page) {
	clones := slices.DeleteFunc(all[Volume](s), func(v Volume) bool { return v.Parent == uuid.Nil || (v.Trash != nil) != trashed })
	slices.SortStableFunc(clones, func(a, b Volume) int { return slices.Compare(a.Parent[:], b.Parent[:]) })

	got, total, err := s.ChildrenPage(ChildFilter{User: "ann", Path: "/gold", Trashed: trashed}, p)
	wantPage(t, "children", got, clones, p)
	if total != len(clones) || err != nil {
		t.Fatalf("%d children, %v; want %d", total, err, len(clones))
	}
}

func checkFilePages(t *testing.T, s *State, user, after string, p Page) {
	files, _, _ := s.List(user, "/", wholeList)
	files = slices.DeleteFunc(files, func(f File) bool { return f.Volume == nil || f.Volume.Path <= after })
	got, _, _ := s.ListAfter(user, "/", after, p)
	wantPage(t, user+" lists after "+after, got, files, p)

	got, _, err := s.Labeled(user, "a", after, p)
	if s.Format() < 11 && kind(t, err) == Unsupported {
		return
	}
	wantPage(t, user+" lists a label after "+after, got, slices.DeleteFunc(files, func(f File) bool { return f.Volume.Label != "a" }), p)
}

// BenchmarkPagesOfClones reads the last page of each list of 100,000 clones.
func BenchmarkPagesOfClones(b *testing.B) {
	const clones = 100_000
	f := open(b)
	applyAll(f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/gold", Size: gib}, CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(1)})
	for first := 0; first < clones; first += 100 {
		var batch []Command
		for i := range 100 {
			batch = append(batch, cloneGolden(fmt.Sprint("/c", first+i), 0))
		}
		applyAll(f, batch...)
	}

	last := Page{Offset: clones - 10, Limit: 10}
	for name, list := range map[string]func(*State){
		"children":   func(s *State) { s.ChildrenPage(ChildFilter{User: "ann", Path: "/gold"}, last) },
		"references": func(s *State) { s.ChildrenPage(ChildFilter{User: "ann", Path: "/gold"}, Page{}) },
		"tasks":      func(s *State) { s.Tasks(TaskFilter{Source: id(1).String(), Status: new(TaskMetaInstalled)}, last) },
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				f.View(func(s *State) error { list(s); return nil })
			}
		})
	}
}
