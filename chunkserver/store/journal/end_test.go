package journal

import (
	"fmt"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// A version that predates [End] leaves it in place and appends after it. Replay finds those records
// wherever in the segment the journal had ended.
func TestStaleEndIsIgnored(t *testing.T) {
	const blocks = minSegment/chunk.BlockSize - 1 // of a segment, without its header
	for before := range blocks + 1 {
		for behind := range 3 {
			t.Run(fmt.Sprintf("%d batches, and %d", before, behind), func(t *testing.T) {
				d, store := vfstest.NewDisk(), uuid.New()
				begin, err := Create(d, store, minSegment)
				must(t, err)
				start := Start{First: begin.Segment, Saved: begin, End: &End{Position: begin}}
				open := func(want int) *Journal {
					t.Helper()
					j := New(d, store, Options{SegmentBytes: minSegment, QueueBytes: 1 << 20, Spared: 2, Ahead: d})
					promises := 0
					_, err := j.Replay(start, func(r *Record, _ bool) error {
						if r.Kind == KindPromise {
							promises++
						}
						return nil
					})
					must(t, err)
					if promises != want {
						t.Errorf("found %d records, want %d", promises, want)
					}
					must(t, j.Resume(make(map[chunk.CopysetID]chunk.LSN)))
					return j
				}
				write := func(j *Journal, n int) {
					t.Helper()
					for range n {
						must(t, j.write([]*item{controlItem(Record{Kind: KindPromise})}))
					}
				}
				j := open(0)
				write(j, before)
				start.End = j.End(nil)
				must(t, j.Close())
				j = open(0) // all is executed
				write(j, behind)
				d.Kill(closer(j.Close))
				must(t, open(before+behind).Close())
			})
		}
	}
}
