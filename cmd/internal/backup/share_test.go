package backup

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// At any intervals, successive backups select each piece once per period.
func TestEachPieceIsDueOncePerPeriod(t *testing.T) {
	t.Parallel()
	testseed.Check(t, func(t *rapid.T) {
		piece := fmt.Sprintf("%02x%062d", rapid.Byte().Draw(t, "first byte"), 0)
		now := time.Unix(rapid.Int64Range(1e9, 2e9).Draw(t, "time"), 0)
		end, times := now.Add(defaultCheckPeriod), 0
		for now.Before(end) {
			since := now
			now = now.Add(min(time.Duration(rapid.IntRange(15, 40*24*60).Draw(t, "minutes"))*time.Minute, end.Sub(now)))
			if piecesDue(since, now, defaultCheckPeriod).has(piece) {
				times++
			}
		}
		if times != 1 {
			t.Fatalf("the piece was due %d times", times)
		}
	})
}

// countDownloads returns how often do gets each object under pieces/.
func countDownloads(at *placetest.Memory, do func()) map[string]int {
	var mu sync.Mutex
	downloads := make(map[string]int)
	at.On = func(operation, name string, _ func()) error {
		mu.Lock()
		defer mu.Unlock()
		if operation == "get" && strings.HasPrefix(name, pieces) {
			downloads[name]++
		}
		return nil
	}
	do()
	at.On = nil
	return downloads
}

// The clones of an image have different sizes and changes, and each run reaches them at different hours. The runs of a
// period still download each piece of the image once, and none of them downloads most.
func TestPeriodDownloadsEachPieceOnce(t *testing.T) {
	t.Parallel()
	const period, regions, clones = 6, 24, 8
	at := new(placetest.Memory)
	r, image := open(t, at, nil), spread("image", regions)
	volumes := []*volume{image}
	for i := range clones {
		volumes = append(volumes, image.clone(fmt.Sprint("clone", i)))
	}

	began := time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC)
	var made []Backup
	run := func() {
		began, made = began.Add(day), nil
		w := &Work{CheckPeriod: period * day, Began: began}
		for i, v := range volumes {
			b := v.snapshot()
			b.Time = began.Add(time.Duration(2*i) * time.Hour)
			b, err := r.Create(t.Context(), b, v.source(b), w)
			check(t, err)
			made = append(made, b)
		}
	}
	run()
	for i, clone := range volumes[1:] {
		clone.size += int64(i) * regionSize
		clone.now[i*regionBlocks] = uint32(1e8 + i)
	}
	run()

	total := make(map[string]int)
	for night := range period {
		downloads, data := countDownloads(at, run), 0
		for region := range regions {
			stored, err := r.list(t.Context(), region, made[0].lists[region].name)
			check(t, err)
			piece := pieceObject(stored[0].name)
			total[piece] += downloads[piece]
			data += downloads[piece]
		}
		if most := slices.Max(slices.Collect(maps.Values(downloads))); data > regions/2 || most > 1 {
			t.Errorf("run %d has downloaded %d of %d pieces, and one file %d times", night, data, regions, most)
		}
	}
	for piece, times := range total {
		if times != 1 {
			t.Errorf("%s was downloaded %d times", piece, times)
		}
	}
}
