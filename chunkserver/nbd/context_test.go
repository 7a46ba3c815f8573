package nbd

import (
	"context"
	"encoding/binary"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// describedShelf has a context for each even number, which reports that number for 100 bytes.
type describedShelf struct {
	*shelf
	open atomic.Int64 // contexts
}

func (s *describedShelf) Contexts(_ context.Context, _, query string, list bool) ([]string, error) {
	switch {
	case list && query == "":
		return []string{"even:"}, nil
	case list && query == "even:":
		return []string{"even:2", "even:4"}, nil
	case strings.HasPrefix(query, "even:") && len(query) > 5:
		return []string{query}, nil
	}
	return nil, nil
}

func (s *describedShelf) Describe(_ context.Context, _ Device, name string) (Context, error) {
	number := name[len("even:")] - '0'
	if number%2 != 0 {
		return nil, errors.New("it is odd")
	}
	s.open.Add(1)
	return even{s, uint32(number)}, nil
}

type even struct {
	shelf  *describedShelf
	number uint32
}

func (e even) Status(context.Context, int64, int64, int) ([]Status, error) {
	return []Status{{60, e.number}, {40, e.number}, {5, 0}}, nil
}

func (e even) Close() error { e.shelf.open.Add(-1); return nil }

// BLOCK_STATUS reports every selected context, in the order of selection.
func TestSeveralContexts(t *testing.T) {
	t.Parallel()
	exports := &describedShelf{shelf: twoExports(t)}
	address, stop := serve(t, &Server{Exports: exports})
	c := dial(t, address, modern)
	negotiateStructured(c)
	c.want(optListMetaContext, metaQuery("disk"), repMetaContext, repMetaContext, repAck)
	c.want(optListMetaContext, metaQuery("disk", "even:"), repMetaContext, repMetaContext, repAck)
	c.want(optSetMetaContext, metaQuery("disk", "even:1", "even:2"), repMetaContext, repMetaContext, repAck)
	c.want(optGo, goData("disk"), repErrUnknown) // as one can't be opened
	c.want(optSetMetaContext, metaQuery("disk", strings.Split("even:1,even:2,even:3,even:4,even:5,even:6,even:7,even:8,even:9", ",")...),
		repMetaContext, repMetaContext, repMetaContext, repMetaContext, repMetaContext, repMetaContext, repMetaContext, repMetaContext, repErrInvalid)
	c.want(optSetMetaContext, metaQuery("disk", "even:4", "other:x", "even:2", baseAllocation, "even:4"), repMetaContext, repMetaContext, repMetaContext, repAck)
	c.want(optGo, goData("disk"), repInfo, repInfo, repAck)
	c.write(requestHeader(0, cmdBlockStatus, 7, 0, 4096))
	var got [][]uint32
	for done := false; !done; {
		if magic := c.uint32(); magic != magicStructured {
			t.Fatalf("a chunk begins with %#x", magic)
		}
		done = c.uint16() == chunkDone
		if kind, cookie := c.uint16(), c.uint64(); kind != chunkBlockStatus || cookie != 7 {
			t.Fatalf("a chunk of type %d, cookie %d", kind, cookie)
		}
		var words []uint32
		for body := c.read(int(c.uint32())); len(body) > 0; body = body[4:] {
			words = append(words, binary.BigEndian.Uint32(body))
		}
		got = append(got, words)
	}
	want := [][]uint32{{1, 4096, allocationHole | allocationZero}, {2, 100, 4, 5, 0}, {3, 100, 2, 5, 0}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("status by context, and its descriptors (-want +got):\n%s", diff)
	}
	c.conn.Close()
	stop()
	if n := exports.open.Load(); n != 0 {
		t.Errorf("%d contexts are still open", n)
	}
}
