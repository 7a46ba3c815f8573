package rangefence

import (
	"errors"
	"maps"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

const volumes = 24

// A replica applies tokens as a core does.
type replica struct {
	tokens map[chunk.VolumeID]chunk.Token
	index  Index
	pruner Pruner
}

func newReplica() *replica { return &replica{tokens: make(map[chunk.VolumeID]chunk.Token)} }

func (r *replica) apply(ops ...chunk.Op) {
	for _, op := range ops {
		if Weakens(&op, r.tokens) {
			continue
		}
		id := op.Ref.Volume
		r.tokens[id] = op.Token
		if Is(id) {
			r.index.Add(id, op.Token)
			r.tokens, _ = r.pruner.Prune(r.tokens, id)
		}
	}
}

func (r *replica) plan(t *testing.T, lastAttachment uint64, dead ...chunk.VolumeRange) []chunk.Op {
	t.Helper()
	ops, _, err := Plan(r.tokens, dead, lastAttachment)
	if err != nil {
		t.Fatal(err)
	}
	return ops
}

// randomRanges returns the ranges between some live volumes.
func randomRanges(rng *rand.Rand) (dead []chunk.VolumeRange) {
	for first := chunk.VolumeID(1 + rng.IntN(2)); first <= volumes; {
		last := min(volumes, first+chunk.VolumeID(rng.IntN(12)))
		dead = append(dead, chunk.VolumeRange{First: first, Last: last})
		first = last + 2
	}
	return dead
}

// Each plan has other live volumes, as after a restore, and some plans arrive late.
func TestRandomPlans(t *testing.T) {
	rng := testseed.Rand(t, 0)
	for range 200 {
		r := newReplica()
		var writers [volumes + 2]uint64 // the last attachment of each volume
		var ended [volumes + 2]uint64   // the last attachment of a plan in which the volume was dead
		var late []chunk.Op

		for attachment := uint64(1); attachment < 80; attachment++ {
			volume := chunk.VolumeID(1 + rng.IntN(volumes))
			r.tokens[volume] = chunk.Token{Attachment: attachment, Seq: 1}
			writers[volume] = attachment
			if rng.IntN(6) > 0 {
				continue
			}

			dead, known := randomRanges(rng), attachment-rng.Uint64N(2)
			for _, ids := range dead {
				for id := ids.First; id <= ids.Last; id++ {
					ended[id] = known
				}
			}
			ops := r.plan(t, known, dead...)
			if rng.IntN(3) == 0 {
				ops, late = late, ops
			}
			r.apply(ops...)

			r.verify(t, writers[:], ended[:])
			if largest := (chunk.CopysetState{Tokens: r.tokens}).Attachment(); largest != attachment {
				t.Fatalf("the largest attachment is %d, want %d", largest, attachment)
			}
		}

		r.apply(r.plan(t, 80, chunk.VolumeRange{First: 1, Last: volumes})...)
		if len(r.tokens) != 1 || len(r.index.fences) != 1 {
			t.Fatalf("without volumes, the tokens are %v, and the index is %v", r.tokens, r.index)
		}
	}
}

// verify checks the index, and the one that a restart would build.
func (r *replica) verify(t *testing.T, writers, ended []uint64) {
	t.Helper()
	for _, index := range []Index{r.index, NewIndex(r.tokens)} {
		for i, writer := range writers {
			id := chunk.VolumeID(i)
			if r.tokens[id].Attachment != writer && !index.Rejects(id, writer) {
				t.Fatalf("volume %d has lost its token, and admits attachment %d: %v", id, writer, index)
			}
			if index.Rejects(id, ended[id]+1) {
				t.Fatalf("volume %d rejects attachment %d, although it was live since: %v", id, ended[id]+1, index)
			}
		}
	}
}

func TestOnlyTokensOfVolumesAreReplaced(t *testing.T) {
	r := newReplica()
	r.apply(chunk.Tombstone{Volume: 3, Successor: 4, Range: chunk.CopysetRange{Count: 1}}.Ops()...)
	r.apply(ancestry.Mark(chunk.Position{}, 1, 1, 1), ancestry.Dispute(1))
	r.tokens[chunk.GapVolume] = chunk.GapAtEnd.Token(r.tokens)
	r.tokens[chunk.LossVolume] = chunk.Token{Attachment: 1}
	want := maps.Clone(r.tokens)
	want[0xb<<60|1] = chunk.Token{Attachment: 7, Seq: 1<<60 - 1}

	for id := range chunk.VolumeID(100) {
		r.tokens[1+id] = chunk.Token{Attachment: 7, Seq: chunk.MaxSeq}
	}
	large := reflect.ValueOf(r.tokens)
	r.apply(r.plan(t, 9, chunk.VolumeRange{First: 1, Last: maxVolume})...)
	if !maps.Equal(r.tokens, want) {
		t.Errorf("the tokens are %v, want %v", r.tokens, want)
	}
	if reflect.ValueOf(r.tokens).UnsafePointer() == large.UnsafePointer() {
		t.Error("the map has kept its memory")
	}
}

// A restore has brought volume 9 back, so the old fence must stay as it is.
func TestPlanBesideOldFence(t *testing.T) {
	r := newReplica()
	r.apply(fence{1, 20, 5}.op())
	r.tokens[2], r.tokens[8] = chunk.Token{Attachment: 6}, chunk.Token{Attachment: 7}
	dead := []chunk.VolumeRange{{First: 1, Last: 8}, {First: 10, Last: 30}}

	ops, replaced, _ := Plan(r.tokens, dead, 9)
	if !reflect.DeepEqual(ops, []chunk.Op{fence{2, 8, 7}.op()}) || replaced != 2 {
		t.Errorf("the plan replaces %d tokens with %v", replaced, ops)
	}
	r.apply(ops...)
	if again := r.plan(t, 9, dead...); len(again) > 0 {
		t.Errorf("the second plan is %v", again)
	}
}

func TestInvalidRanges(t *testing.T) {
	for _, dead := range [][]chunk.VolumeRange{
		{{First: 0, Last: 5}},
		{{First: 6, Last: 5}},
		{{First: 1, Last: maxVolume + 1}},
		{{First: 1, Last: 5}, {First: 5, Last: 9}},
	} {
		if _, _, err := Plan(nil, dead, 1); !errors.Is(err, chunk.ErrInvalid) {
			t.Errorf("%v: %v", dead, err)
		}
	}
}
