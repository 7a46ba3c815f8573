package page

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

var start = time.Unix(1_700_000_000, 0)

func after(periods int) time.Time { return start.Add(time.Duration(periods) * samplePeriod) }

// Restarts and leader changes reset the counters, and must not show as spikes.
func TestHistoryRates(t *testing.T) {
	t.Parallel()
	var h history
	for i, c := range []client.Chunkserver{
		{Connected: true, Traffic: client.Traffic{Reads: 1e9}},
		{Connected: true, Traffic: client.Traffic{Reads: 1e9 + 150}},
		{Unheard: true},
		{Connected: true},
		{Connected: true, Traffic: client.Traffic{Reads: 1e9 + 150 + 900}},
		{Connected: true, Traffic: client.Traffic{Reads: 15}},
		{Connected: true, Traffic: client.Traffic{Reads: 90}},
	} {
		h.add(after(i), client.ChunkserversReply{Chunkservers: []client.Chunkserver{c}}, nil, nil)
	}
	var got []float64
	for _, s := range h.recent(after(6)) {
		got = append(got, s.rate.ReadsPerSecond)
	}
	if want := []float64{10, 0, 0, 20, 0, 5}; !slices.Equal(got, want) {
		t.Errorf("reads per second are %v, want %v", got, want)
	}
}

func TestHistoryOfVolumes(t *testing.T) {
	t.Parallel()
	attached := func(id uint64, volume string, writes uint64) client.Attachment {
		return client.Attachment{ID: id, FileID: volume, Connected: true, Traffic: client.Traffic{Writes: writes}}
	}
	var h history
	h.add(after(0), client.ChunkserversReply{}, []client.Attachment{attached(1, "idle", 1e6)}, nil)
	h.add(after(1), client.ChunkserversReply{}, []client.Attachment{attached(1, "idle", 1e6), attached(2, "new", 300)}, nil)
	if g := volumeGraphs(after(1), h.recent(after(1)), "idle"); g != nil {
		t.Errorf("a volume without I/O has graphs: %v", g)
	}
	if g := volumeGraphs(after(1), h.recent(after(1)), "new"); g == nil || g[0].Curves[1].Last != "20" {
		t.Errorf("a new attachment with 20 writes per second has the graphs %v", g)
	}

	// The quietest of too many volumes is unknown, not idle.
	open := []client.Attachment{attached(2, "new", 301)}
	for i := range maxSampled {
		open = append(open, attached(uint64(3+i), fmt.Sprint(i), 100))
	}
	h.add(after(3), client.ChunkserversReply{}, open, nil)
	samples := h.recent(after(3))
	if n, last := len(samples[1].volumes), volumeGraphs(after(3), samples, "new")[0].Curves[1].Last; n != maxSampled || last != "unknown" {
		t.Errorf("a sample has %d volumes, and the quietest one's rate is %s", n, last)
	}
}

// A graph covers one hour, and missed samples interrupt its line.
func TestGraph(t *testing.T) {
	t.Parallel()
	var h history
	for i := range 1000 {
		if i != 900 {
			h.add(after(i), client.ChunkserversReply{}, nil, []client.Pool{{Degraded: 1000 - i, Copysets: 1000}})
		}
	}
	g := clusterGraphs(after(999), h.recent(after(999)))[3]
	c := g.Curves[0]
	if len(h.samples) != 240 || g.Top != "50%" || c.Peak != "25%" || c.Last != "1%" {
		t.Errorf("%d samples, top %s, peak %s, last %s", len(h.samples), g.Top, c.Peak, c.Last)
	}
	if !strings.HasPrefix(c.Path, "M0 50.0") || !strings.HasSuffix(c.Path, "L3600 98.0") || strings.Count(c.Path, "M") != 2 {
		t.Errorf("the path is %s", c.Path)
	}
}
