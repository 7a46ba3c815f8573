package coordinator

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/mutants"
)

// A cutRig has the volume /v, with a writer at sequence number 1.
type cutRig struct {
	*rig
	coordinator *Coordinator
	writer      *fakeGateway
	attachment  uint64
	requests    errgroup.Group
}

func newCutRig(t *testing.T) *cutRig {
	r := &cutRig{rig: newRig(t)}
	r.coordinator, _ = r.lead()
	r.makeVolume(r.coordinator, "/v", 0)
	r.writer = r.gateway("g")
	r.attachment = r.writer.write(t, "/v")
	return r
}

// request starts a snapshot, which must succeed unless ctx ends, and must contain the writes at a sequence number.
func (r *cutRig) request(ctx context.Context, name string, contains chunk.Seq) {
	r.requests.Go(func() error {
		value, err := r.coordinator.Do(ctx, fsm.CreateSnapshot{User: fsm.Root, Path: "/v", Name: name, UUID: uuid.New()})
		if ctx.Err() != nil {
			return nil
		}
		if err == nil && !value.(fsm.Snapshot).Lineage.Sees(contains) {
			return fmt.Errorf("snapshot %s is missing the writes at %d", name, contains)
		}
		return err
	})
	synctest.Wait()
}

// expect waits for the requests, and checks that the volume and its writer are both at a sequence number.
func (r *cutRig) expect(seq chunk.Seq, cuts int) {
	r.t.Helper()
	if err := r.requests.Wait(); err != nil {
		r.t.Fatal(err)
	}
	if got := r.writer.hasCut(); got != cuts {
		r.t.Errorf("the writer was cut %d times, want %d", got, cuts)
	}
	grant := r.do(r.coordinator, fsm.Resume{Attachment: r.attachment}).(fsm.Grant)
	if writes := r.writer.numbers[r.attachment]; writes != seq || grant.Token.Seq != seq {
		r.t.Errorf("the writer is at %d and the volume at %d, want %d", writes, grant.Token.Seq, seq)
	}
}

// The first cut has begun when the others arrive, so they must not share it.
func TestWaitingSnapshotsShareACut(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newCutRig(t)
		resume := r.writer.stand()
		r.request(t.Context(), "first", 1)
		for i := range maxSharing + 2 {
			r.request(t.Context(), fmt.Sprint("s", i), 2)
		}
		resume()
		r.expect(maxSharing+4, 3)
	})
}

func TestSharedCutOutlastsItsRequests(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newCutRig(t)
		resume := r.writer.stand()
		r.request(t.Context(), "first", 1)

		impatient, cancel := context.WithCancel(t.Context())
		r.request(impatient, "host", 0)
		r.request(t.Context(), "repeated", 2)
		r.request(t.Context(), "repeated", 2)
		cancel()
		synctest.Wait()

		impatient, cancel = context.WithCancel(t.Context())
		r.request(impatient, "guest", 0)
		cancel()
		synctest.Wait()

		resume()
		r.expect(5, 2)
	})
}

// An earlier leader has cut the writer for two snapshots that were never committed.
func TestSharedCutOfWriterThatIsAhead(t *testing.T) {
	virtual(t, func(t *testing.T) {
		r := newCutRig(t)
		r.do(r.coordinator, fsm.Resume{Attachment: r.attachment, Lead: maxSharing})
		r.writer.numbers[r.attachment] = 3

		l, err := r.coordinator.current()
		if err != nil {
			t.Fatal(err)
		}
		grant := r.do(r.coordinator, fsm.Resume{Attachment: r.attachment}).(fsm.Grant)
		unlock, err := l.writers.cutting.Lock(t.Context(), grant.Volume.ID)
		if err != nil {
			t.Fatal(err)
		}
		for i := range 5 {
			r.request(t.Context(), fmt.Sprint("s", i), 3)
		}
		unlock()
		r.expect(11, 2)
	})
}

func TestSharedCutMutants(t *testing.T) {
	mutants.Hunt{}.Catch(t, []mutants.Mutant{
		{Name: "guests join after the cut", By: "TestWaitingSnapshotsShareACut", File: "writer.go", Old: "w.shared.seal(shared)", New: "defer w.shared.seal(shared)"},
		{Name: "volume stays behind its writer", By: "TestSharedCutOutlastsItsRequests", File: "writer.go", Old: "w.catchUp(ctx, token)", New: ""},
		{Name: "writer has used a skipped number", By: "TestSharedCutOfWriterThatIsAhead", File: "writer.go", Old: "before <= writer.Token.Seq", New: "before < next.Seq"},
	})
}
