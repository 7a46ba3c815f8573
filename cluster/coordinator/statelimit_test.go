package coordinator

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
)

func TestFullStateRefusesOnlyGrowth(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newRig(t)
		r.stateLimit = 1 << 20
		c, _ := r.lead()
		create := func(path string) fsm.Command { return fsm.CreateVolume{User: "ann", Path: path, Size: 1 << 30} }
		snapshot := func(name string, by fsm.Maker) fsm.Command {
			return fsm.CreateSnapshot{User: "ann", Path: "/db", Name: name, UUID: uuid.New(), MadeBy: by}
		}
		draft := func(path string) fsm.BeginDraft {
			return fsm.BeginDraft{User: "ann", Path: path, Size: 1 << 30, UUID: uuid.New(), Machine: "runner", Device: path, ExpiresIn: 3600e6}
		}
		begun := draft("/ci/cache")
		r.do(c, create("/db"), snapshot("old", fsm.ByUser), fsm.CreateDir{User: "ann", Path: "/ci"}, begun)

		var fillers []fsm.Volume
		for {
			path := fmt.Sprint("/", strings.Repeat("x", 200), len(fillers))
			created, err := c.Do(t.Context(), create(path))
			if refused(err, fsm.OverQuota) {
				break
			}
			if err != nil || len(fillers) > 5000 {
				t.Fatalf("volume %d: %v", len(fillers), err)
			}
			fillers = append(fillers, created.(fsm.Volume))
		}

		for _, command := range []fsm.Command{
			snapshot("new", fsm.ByUser),
			fsm.CreateSnapshots{User: "ann", Group: uuid.New(), Members: []fsm.Member{{Path: "/db", Name: "new", UUID: uuid.New()}}},
			fsm.Clone{User: "ann", Path: "/db", Name: "old", Destination: "/copy", Lazy: true, UUID: uuid.New()},
			draft("/ci/other"),
			fsm.CreateDir{User: "ann", Path: "/new"},
			fsm.ShareSnapshot{User: "ann", Path: "/db", Name: "old", With: []string{"bob"}},
		} {
			if _, err := c.Do(t.Context(), command); !refused(err, fsm.OverQuota) || !strings.Contains(err.Error(), "--now") {
				t.Errorf("%T in a full state: %v", command, err)
			}
		}

		repeats := []fsm.Command{create("/db"), snapshot("old", fsm.ByUser), begun}
		r.do(c, repeats...)
		r.do(c,
			snapshot("backup", fsm.ByBackup),
			fsm.Recover{User: "ann", Path: "/db", Name: "old", UUID: uuid.New()},
			fsm.SaveDraft{User: "ann", Draft: begun.UUID},
		)

		r.do(c, snapshot("backup 2", fsm.ByBackup), snapshot("backup 3", fsm.ByBackup), snapshot("backup 4", fsm.ByBackup))
		for _, command := range []fsm.Command{
			snapshot("backup 5", fsm.ByBackup),
			fsm.CreateSnapshots{User: "ann", Group: uuid.New(), MadeBy: fsm.ByBackup, Members: []fsm.Member{{Path: "/db", Name: "backup 5", UUID: uuid.New()}}},
		} {
			if _, err := c.Do(t.Context(), command); !refused(err, fsm.OverQuota) {
				t.Errorf("%T for a fifth backup in a full state: %v", command, err)
			}
		}
		r.do(c, fsm.DeleteSnapshot{User: "ann", Path: "/db", Name: "backup"}, snapshot("backup 5", fsm.ByBackup))

		for i := 0; i < len(fillers); i += 10 { // that empties no page
			r.do(c, fsm.Delete{User: "ann", Path: fillers[i].Path, Volume: fillers[i].ID, Permanent: true})
		}
		r.await("room", func() bool {
			_, err := c.Do(t.Context(), create("/later"))
			return err == nil
		})
	})
}

func TestLimitedSize(t *testing.T) {
	for size, want := range map[fsm.StateSize]uint64{
		{Records: 100, Pages: 180}:                 100,
		{Records: 100, Pages: 500}:                 250,
		{Records: 100, Receipts: 900, Pages: 1500}: 100,
	} {
		if got := limitedSize(size); got != want {
			t.Errorf("%+v counts as %d, want %d", size, got, want)
		}
	}
}
