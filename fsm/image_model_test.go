package fsm

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// An imageWalk applies random commands to the image volume /v. It remembers the sequence numbers at which drafts have
// written, until they are saved.
type imageWalk struct {
	*scene
	rng     *rand.Rand
	unsaved map[chunk.Seq]uuid.UUID // the draft that has written each layer
	counts  map[string]int
}

// No reader ever sees a write of a draft that was not saved, whichever commands come between the jobs. Nor does an idle
// head keep such a write.
func TestUnsavedContentNeverBecomesAnImage(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	w := imageWalk{scene: &scene{t: t, Trial: NewTrial()}, rng: rand.New(rand.NewPCG(testSeed(t), 0)), counts: map[string]int{}}
	for range 150 {
		w.unsaved = map[chunk.Seq]uuid.UUID{}
		w.setUp(lifetimes[0], fixed("image", Flatten{User: "ann", Path: "/v"}))
		w.do(FlattenDone{Volume: w.v.ID}, convertSubject)
		for range 150 {
			w.refusal, w.played = nil, nil
			if !w.step() {
				break
			}
			w.cell = fmt.Sprintf("%#v", w.played)
			w.checkReaders()
			w.checkInvariants()
			if t.Failed() {
				t.FailNow()
			}
		}
	}

	for _, event := range []string{"write", "save", "move", "ordinary"} {
		if w.counts[event] == 0 {
			t.Errorf("no walk had the event %q", event)
		}
	}
}

// step takes one random step, and reports whether the volume still exists.
func (w imageWalk) step() bool {
	v, exists := w.current(w.v)
	if !exists || v.Trash != nil {
		return false
	}
	draft, _ := w.State().WritingDisk(v.ID)

	switch w.rng.IntN(15) {
	case 0, 1:
		w.do(BeginDraft{User: v.User, Path: v.Path, Fresh: w.rng.IntN(4) == 0, Machine: "m", Device: uuid.NewString(), UUID: uuid.New(), ExpiresIn: sceneHour})
	case 2, 3:
		if grant, claimed := w.do(Claim{Reservation: draft.UUID}).(Grant); claimed && draft.IsDraft() {
			w.unsaved[grant.Token.Seq] = draft.UUID
			w.counts["write"]++
		}
	case 4:
		w.save(v, draft)
	case 5:
		w.do(Unreserve{User: v.User, UUID: draft.UUID})
	case 6:
		for _, a := range w.State().Attachments() {
			w.do(Detach{Attachment: a.ID})
		}
	case 7:
		automaticSteps[w.rng.IntN(len(automaticSteps))].play(w.scene)
	case 8:
		w.do(ConvertToImages{User: v.User, Path: v.Path, UUID: uuid.New()})
	case 9:
		readers := []Command{BeginMove{Path: v.Path, Pool: "fast", Mover: sceneMover}, ConvertFromImages{User: v.User, Path: v.Path}}
		w.do(readers[w.rng.IntN(len(readers))])
	case 10:
		w.do(CancelMove{Path: v.Path})
	case 11:
		newest, _ := w.State().NewestImage(v)
		w.do(DeleteSnapshot{User: v.User, UUID: newest.UUID, Deferred: true})
	default:
		all := operations(v)
		all[w.rng.IntN(len(all))].play(w.scene)
	}
	return true
}

func (w imageWalk) save(v Volume, draft Reservation) {
	writer, _ := w.State().Writer(v.ID)
	w.do(MarkVolume{User: v.User, Reservation: draft.UUID}, SaveDraft{User: v.User, Draft: draft.UUID, Writer: chunk.Token{Attachment: writer.ID, Seq: v.Seq + 1}})
	if w.refusal != nil {
		return
	}

	w.counts["save"]++
	for seq, writer := range w.unsaved {
		if writer == draft.UUID {
			delete(w.unsaved, seq)
		}
	}
}

// checkReaders checks each snapshot, and the head unless only its own draft can read it.
func (w imageWalk) checkReaders() {
	state := w.State()
	v, exists := w.current(w.v)
	if !exists {
		return
	}
	if v.Move != nil {
		w.counts["move"]++
	}
	if !v.Image.On {
		w.counts["ordinary"]++
	}

	draft, drafting := state.WritingDisk(v.ID)
	_, unfenced := state.Writer(v.ID)
	mustBeClean := !drafting && !unfenced && !v.Image.Revived
	for seq, writer := range w.unsaved {
		for _, n := range state.snapshotsOf(v) {
			if n.Lineage.Sees(seq) {
				w.t.Errorf("after %s, snapshot %q has an unsaved write", w.cell, n.Name)
			}
		}

		otherDraft := draft.IsDraft() && draft.UUID != writer
		headIsRead := !v.Image.On || v.Move != nil || otherDraft
		if (headIsRead || mustBeClean) && v.Lineage.Sees(seq) {
			w.t.Errorf("after %s, the head has an unsaved write", w.cell)
		}
	}
}
