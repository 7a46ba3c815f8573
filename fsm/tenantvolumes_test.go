package fsm

import (
	"fmt"
	"math"
	"slices"
	"testing"
)

func TestTenantVolumesArePaged(t *testing.T) {
	t.Parallel()
	b := newBranch(t, cloneAsPR)
	var all, labeled []string
	for _, user := range []string{"s-a", "t", "t-", "t-a", "t-a-b", "t-b", "t.", "ta"} {
		dir := "/" + user + "s"
		b.must(CreateDir{User: user, Path: dir}, CreateDir{User: user, Path: dir + "/empty"})
		for i := range 4 {
			path := fmt.Sprint(dir, "/", i)
			b.must(CreateVolume{User: user, Path: path, Size: gib}, LabelVolume{User: user, Path: path, Label: fmt.Sprint(i % 2)})
		}
		b.must(Delete{User: user, Path: dir + "/3"})

		if TenantPrefix("t-").Matches(user) {
			all, labeled = append(all, dir+"/0", dir+"/1", dir+"/2"), append(labeled, dir+"/0", dir+"/2")
		}
	}
	b.must(CreateDir{User: "t-aa", Path: "/no volumes"})

	for label, want := range map[string][]string{"": all, "0": labeled, "none": nil} {
		for offset := range len(want) + 2 {
			for _, limit := range []int{0, 1, 2, 5, math.MaxInt} {
				p := Page{Offset: offset, Limit: limit}
				volumes, total, err := b.State().TenantVolumes("t-", label, p)
				var got []string
				for _, r := range volumes {
					got = append(got, r.Volume.Path)
				}
				if err != nil || total != len(want) || !slices.Equal(got, PageOf(want, p)) {
					t.Errorf("label %q, %+v: got %v of %d, %v", label, p, got, total, err)
				}
			}
		}
	}

	if _, _, err := b.State().TenantVolumes("", "", Page{Limit: 1}); kind(t, err) != InvalidArgument {
		t.Errorf("the empty prefix gets %v", err)
	}
}
