package coordinator

import (
	"bytes"
	"log/slog"
	"sync"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// An upgradeGate is the output of a server's log. Until it is closed, it blocks the message that precedes the upgrade
// of the metadata format, and so the upgrade itself.
type upgradeGate chan struct{}

func (g upgradeGate) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("raising the metadata format")) {
		<-g
	}
	return len(line), nil
}

// newRigIn returns a rig whose metadata has an older format, until the test calls upgrade.
func newRigIn(t *testing.T, format uint64) (r *rig, upgrade func()) {
	gate := make(upgradeGate)
	open := sync.OnceFunc(func() { close(gate) })
	r = newRigWithLog(t, slog.NewTextHandler(gate, nil))
	t.Cleanup(open)

	raise := func(format uint64) {
		r.await("the upgrade", func() bool {
			_, err := r.node.Apply(t.Context(), fsm.Upgrade{Format: format})
			return err == nil
		})
	}
	raise(format)
	return r, func() {
		raise(fsm.Format)
		open()
	}
}

// saveFreshImageOfClone creates a clone, makes it an image volume, and saves a draft that has begun empty.
// No coordinator leads in an old format, so the commands go to the node.
func (r *rig) saveFreshImageOfClone(path string) chunk.VolumeID {
	apply := func(commands ...fsm.Command) (value any) {
		for _, command := range commands {
			var err error
			if value, err = r.node.Apply(r.t.Context(), command); err != nil {
				r.t.Fatalf("%T: %v", command, err)
			}
		}
		return value
	}

	source := apply(fsm.InitCluster{Settings: fsm.DefaultSettings(uuid.New())}, fsm.CreateVolume{User: fsm.Root, Path: "/source", Size: 1 << 30})
	r.pool.fill(source.(fsm.Volume).ID, 2)
	draft := uuid.New()
	images := apply(
		fsm.Clone{User: fsm.Root, Path: "/source", Destination: path, Lazy: true, UUID: uuid.New(), Hidden: uuid.New()},
		fsm.ConvertToImages{User: fsm.Root, Path: path, UUID: uuid.New()},
		fsm.BeginDraft{User: fsm.Root, Path: path, Fresh: true, Machine: "m", Device: "d", UUID: draft, ExpiresIn: 1 << 30},
		fsm.MarkVolume{User: fsm.Root, Reservation: draft},
		fsm.SaveDraft{User: fsm.Root, Draft: draft})
	return images.([]fsm.Snapshot)[0].Volume
}

// In format 13, a fresh image of a clone does not see the layer that a flatten fills. That flatten may proceed only
// if a primary has checked that it changes no data.
func TestFlattenOfAnOldFreshImage(t *testing.T) {
	for name, test := range map[string]struct {
		refusals  map[wire.Kind]error
		flattened bool
	}{
		"the primary accepts it": {map[wire.Kind]error{wire.KindFlatten: chunk.ErrInvalid}, true},
		"the primary refuses it": {map[wire.Kind]error{wire.KindCheckedFlatten: chunk.ErrInvalid}, false},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				r, upgrade := newRigIn(t, 13)
				r.pool.flattenRefusals = test.refusals
				id := r.saveFreshImageOfClone("/clone")
				upgrade()
				c, _ := r.lead()

				r.do(c, fsm.Flatten{User: fsm.Root, Path: "/clone"})
				var clone fsm.Volume
				r.await("the end of the flatten", func() bool {
					err := r.node.ReadLocal(func(s *fsm.State) (err error) {
						clone, err = s.VolumeByID(id)
						return err
					})
					return err == nil && !clone.Flattening
				})
				if flattened := clone.Parent == uuid.Nil; flattened != test.flattened {
					t.Errorf("the clone was flattened: %v, want %v", flattened, test.flattened)
				}
			})
		})
	}
}
