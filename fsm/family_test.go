package fsm

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestFamily(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, InitCluster{Time: 1, Settings: DefaultSettings(id(1))})
	clone := func(n uint64, user, source, name, destination string) Clone {
		return Clone{User: user, Path: source, Name: name, Destination: destination, Lazy: true, UUID: id(n), Hidden: id(n + 100)}
	}
	do(t, f,
		CreateVolume{User: "ann", Path: "/golden", Size: gib},
		CreateSnapshot{User: "ann", Path: "/golden", Name: "v1", UUID: id(11)},
		CreateSnapshot{User: "ann", Path: "/golden", Name: "v2", UUID: id(12)},
		clone(21, "ann", "/golden", "v1", "/web"),
		clone(22, "ann", "/golden", "v2", "/db"),
		clone(23, "ann", "/web", "", "/twin"), // by a hidden snapshot
		CreateSnapshot{User: "ann", Path: "/web", Name: "monday", UUID: id(13)},
		clone(24, "ann", "/web", "monday", "/try"),
		clone(25, Root, "/web", "monday", "/audit"),
	)
	family := func(user, path string, limit int) (tree []string, more bool) {
		f.View(func(s *State) error {
			relatives, left, err := s.Family(user, path, limit)
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range relatives {
				tree = append(tree, fmt.Sprintf("%s of %s@%s", r.Volume.Path, r.Parent.Path, r.Parent.Name))
			}
			more = left
			return nil
		})
		return tree, more
	}
	for _, want := range []struct {
		user, path string
		limit      int
		tree       []string
		more       bool
	}{
		{"ann", "/golden", 9, []string{"/golden of @", "/db of /golden@v2", "/web of /golden@v1", "/try of /web@monday", "/twin of /web@"}, false},
		{"ann", "/web", 9, []string{"/golden of @", "/web of /golden@v1", "/try of /web@monday", "/twin of /web@"}, false},
		{"ann", "/golden", 2, []string{"/golden of @", "/db of /golden@v2", "/web of /golden@v1"}, true},
		{Root, "/web", 2, []string{"/golden of @", "/web of /golden@v1", "/try of /web@monday", "/audit of /web@monday"}, true},
		{Root, "/audit", 9, []string{"/golden of @", "/web of /golden@v1", "/audit of /web@monday"}, false},
	} {
		tree, more := family(want.user, want.path, want.limit)
		if diff := cmp.Diff(want.tree, tree); diff != "" || more != want.more {
			t.Errorf("%s sees of %s, more: %v (-want +got):\n%s", want.user, want.path, more, diff)
		}
	}
}

func TestFamilyNamesSources(t *testing.T) {
	t.Parallel()
	f := open(t)
	clone := func(n uint64, user, name, destination string) Clone {
		return Clone{User: user, Path: "/golden", Name: name, Destination: destination, Lazy: true, UUID: id(n), Hidden: id(n + 100)}
	}
	expect := func(user, path string, want Source) {
		t.Helper()
		f.View(func(s *State) error {
			family, _, err := s.Family(user, path, 0)
			if err != nil || family[len(family)-1].Source != want {
				t.Errorf("%s sees of %s: %+v, %v; want the source %+v", user, path, family[len(family)-1].Source, err, want)
			}
			return nil
		})
	}

	do(t, f, Upgrade{Format: 12},
		CreateVolume{User: "ann", Path: "/golden", Size: gib},
		CreateSnapshot{User: "ann", Path: "/golden", Name: "v1", UUID: id(11)},
		ShareSnapshot{User: "ann", UUID: id(11), With: []string{"bob"}},
		clone(21, "bob", "v1", "/old"),
		Upgrade{Format: Format},
		clone(22, "bob", "v1", "/guest"), clone(23, "bob", "v1", "/given"), clone(24, "ann", "v1", "/own"), clone(25, "ann", "", "/direct"),
		ChangeOwner{Path: "/given", Owner: "eve"},
	)
	unknown := Source{Foreign: true, Gone: true}
	expect("bob", "/old", Source{Path: "/golden", Name: "v1", Foreign: true})
	expect("bob", "/guest", Source{Path: "/golden", Name: "v1", Foreign: true})
	expect("eve", "/given", unknown)
	expect("ann", "/own", Source{})

	// The guest can tell neither of these steps from the end of the share.
	for _, c := range []Command{
		UnshareSnapshot{User: "ann", UUID: id(11)},
		Rename{User: "ann", Path: "/golden", Destination: "/secret"},
		DeleteSnapshot{User: "ann", UUID: id(11), Deferred: true},
	} {
		do(t, f, c)
		expect("bob", "/old", unknown)
		expect("bob", "/guest", Source{Path: "/golden", Name: "v1", Foreign: true, Gone: true})
	}

	expect("ann", "/own", Source{Path: "/secret", Name: "v1", Gone: true})
	expect("ann", "/direct", Source{})
	expect(Root, "/guest", Source{Path: "/secret", Name: "v1", Gone: true})
	expect(Root, "/old", Source{Path: "/secret", Gone: true})
}
