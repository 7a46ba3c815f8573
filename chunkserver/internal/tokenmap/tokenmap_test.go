package tokenmap

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/tokenid"
)

type tokens = map[chunk.VolumeID]chunk.Token

func TestTake(t *testing.T) {
	const fenceID = tokenid.FenceTag | 1
	older, newer := chunk.Token{Attachment: 1}, chunk.Token{Attachment: 2}
	fence := chunk.Token{Attachment: 1, Seq: 2} // rejects attachment 1 for the volumes 1 and 2

	for name, test := range map[string]struct {
		id            chunk.VolumeID
		token         chunk.Token
		before, after tokens
		change        Change
	}{
		"first": {1, older, nil, tokens{1: older}, Change{Raised: true}},
		"newer": {1, newer, tokens{1: older}, tokens{1: newer}, Change{Raised: true}},
		"equal": {1, older, tokens{1: older}, tokens{1: older}, Change{}},
		"older": {1, older, tokens{1: newer}, tokens{1: newer}, Change{}},
		"range fence": {
			fenceID, fence,
			tokens{1: older, 2: newer, 3: older, tokenid.Loss: older},
			tokens{fenceID: fence, 2: newer, 3: older, tokenid.Loss: older},
			Change{Raised: true, Covered: []chunk.VolumeID{1}},
		},
	} {
		after, change := new(Updater).Take(test.before, &chunk.Op{Ref: chunk.Ref{Volume: test.id}, Token: test.token})
		if diff := cmp.Diff(test.after, after) + cmp.Diff(test.change, change); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

func TestTakePrunesMarks(t *testing.T) {
	var updater Updater
	var marks tokens
	for epoch := range chunk.Epoch(300) {
		mark := ancestry.Mark(chunk.Position{Epoch: epoch, LSN: chunk.LSN(epoch)}, epoch+1, 1, 1)
		before := len(marks)
		var change Change
		marks, change = updater.Take(marks, &mark)

		if shrank := len(marks) < before; change.PrunedMarks != shrank || len(marks) > 128 {
			t.Fatalf("epoch %d: %d marks became %d, with %+v", epoch, before, len(marks), change)
		}
	}
}
