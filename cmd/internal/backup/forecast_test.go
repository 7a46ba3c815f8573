package backup

import (
	"fmt"
	"math"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

func fractionOf(w *Work) float64 {
	total, done, _ := w.Progress()
	return float64(done) / float64(total)
}

func TestProgressFollowsTheWork(t *testing.T) {
	t.Parallel()
	const volumes, size = 30, 64 << 20
	for _, estimate := range []uint64{size, 10 * size} {
		w := new(Work)
		for i := range volumes {
			w.Expect(fmt.Sprint(i), estimate)
		}

		for i := range volumes {
			w.planVolume(fmt.Sprint(i), size)
			w.did(size, 0)
			w.Finish(fmt.Sprint(i))
			if got, want := fractionOf(w), float64(i+1)/volumes; math.Abs(got-want) > 0.001 {
				t.Fatalf("with estimates of %d, the progress is %.3f, want %.3f", estimate, got, want)
			}
		}
	}
}

func TestProgressNeverFalls(t *testing.T) {
	t.Parallel()
	const volumes = 200
	random, w := testseed.Rand(t, 0), new(Work)
	for i := range volumes {
		w.Expect(fmt.Sprint(i), random.Uint64N(1<<random.IntN(32)))
	}

	last := 0.0
	check := func() {
		now := fractionOf(w)
		if now < last || now > 1 {
			t.Fatalf("the progress went from %v to %v", last, now)
		}
		last = now
	}
	for i := range volumes {
		for range random.IntN(3) {
			n := random.IntN(1 << random.IntN(32))
			w.planVolume(fmt.Sprint(i), n)
			check()
			w.did(n, 0)
			check()
		}
		w.Finish(fmt.Sprint(i))
	}

	if total, done, _ := w.Progress(); total != done {
		t.Errorf("at the end, %d of %d bytes are done", done, total)
	}
}
