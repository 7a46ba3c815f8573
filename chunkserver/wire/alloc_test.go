package wire

import (
	"bytes"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/internal/race"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// A small request and its reply take no memory but their share of what many have together.
func TestSmallRequestsCostNoMemory(t *testing.T) {
	if race.Enabled {
		t.Skip("the race detector empties sync.Pool at random")
	}
	client, _ := pair(t, silent(), handle(func(r *Request) { r.ReplyLater(buffer.Take(4096)) }))
	head, data := make([]byte, 64), make([]byte, 4096)
	done := make(chan error, 1)
	replied := func(reply []byte, err error) {
		if err == nil {
			buffer.Give(reply)
		}
		done <- err
	}
	ctx := t.Context()
	if n := testing.AllocsPerRun(1000, func() {
		client.StartLater(ctx, time.Hour, KindRead, head, data, replied)
		turn.End()
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

// What is received for a moment takes no new memory, of whatever size it is.
func TestPayloadsCostNoMemory(t *testing.T) {
	if race.Enabled {
		t.Skip("the race detector empties sync.Pool at random")
	}
	for _, size := range []int{1, 4096, 1 << 20} {
		stream := bytes.Repeat(frame(header{kind: KindReplica}, string(make([]byte, size))), 22)
		r := newReader(bytes.NewReader(stream))
		if allocs := testing.AllocsPerRun(20, func() {
			if _, payload, err := r.readFrame(); err != nil || len(payload) != size {
				t.Fatal(len(payload), err)
			}
			r.shared.Unpin()
		}); allocs != 0 {
			t.Errorf("%v allocations for a payload of %d bytes", allocs, size)
		}
	}
}
