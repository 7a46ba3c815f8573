package handout

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
)

// A slowSource writes its content after a delay, and counts its runs.
type slowSource struct {
	content        []byte
	delay          time.Duration
	runs, canceled int
}

func newSource(size int, delay time.Duration) *slowSource {
	content := make([]byte, size)
	rand.NewChaCha8([32]byte{1}).Read(content)
	return &slowSource{content: content, delay: delay}
}

func (s *slowSource) write(ctx context.Context, w io.Writer) error {
	s.runs++
	select {
	case <-time.After(s.delay):
	case <-ctx.Done():
		s.canceled++
		return ctx.Err()
	}

	_, err := io.CopyBuffer(w, struct{ io.Reader }{bytes.NewReader(s.content)}, make([]byte, 100_003))
	return err
}

// fetch receives a whole file. It asks for each part twice, as after a lost reply.
func fetch(t *testing.T, d *Desk, source Source) (content []byte) {
	t.Helper()
	id := uuid.New()
	for number := 0; ; {
		_, _, lost := d.Part(t.Context(), id, number, source)
		part, total, err := d.Part(t.Context(), id, number, source)
		if err := errors.Join(lost, err); err != nil {
			t.Fatalf("part %d: %v", number, err)
		}
		if total == 0 {
			continue
		}

		content = append(content, part...)
		if number++; number == total {
			return content
		}
	}
}

func TestSlowFileIsMadeOnce(t *testing.T) {
	for _, size := range []int{1, partSize, 2*partSize + 1} {
		synctest.Test(t, func(t *testing.T) {
			source := newSource(size, 5*maxIdle)
			got := fetch(t, new(Desk), source.write)
			if !bytes.Equal(got, source.content) || source.runs != 1 {
				t.Errorf("received %d of %d bytes, from %d runs of the source", len(got), size, source.runs)
			}
		})
	}
}

func TestNextClientWaitsOnlyForAnUnfinishedFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d Desk
		source := newSource(3*partSize, 0)
		began := time.Now()
		fetch(t, &d, source.write)
		fetch(t, &d, source.write)
		if waited := time.Since(began); waited != 0 {
			t.Errorf("a client has waited %v for one that had finished", waited)
		}

		stalled := uuid.New()
		if _, total, err := d.Part(t.Context(), stalled, 0, source.write); total != 3 || err != nil {
			t.Fatalf("the file has %d parts (%v), want 3", total, err)
		}
		fetch(t, &d, source.write)
		if waited := time.Since(began); waited < maxIdle || waited > maxIdle+2*maxWait {
			t.Errorf("a client has waited %v for a stalled one, want about %v", waited, maxIdle)
		}
		if _, _, err := d.Part(t.Context(), stalled, 1, source.write); !errors.Is(err, ErrGone) {
			t.Errorf("the stalled client continues with %v, want ErrGone", err)
		}
	})
}

func TestAbandonedFileIsCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := newSource(1, time.Hour)
		if _, total, err := new(Desk).Part(t.Context(), uuid.New(), 0, source.write); total != 0 || err != nil {
			t.Fatalf("an unfinished file has %d parts (%v)", total, err)
		}

		time.Sleep(maxIdle)
		synctest.Wait()
		if source.canceled != 1 {
			t.Error("the source runs on without a client")
		}
	})
}

func TestFailedFileYieldsNoPart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d Desk
		fault := errors.New("damaged")
		failing := func(_ context.Context, w io.Writer) error {
			w.Write(make([]byte, 2*partSize))
			return fault
		}
		if part, _, err := d.Part(t.Context(), uuid.New(), 0, failing); part != nil || err != fault {
			t.Errorf("got %d bytes and %v, want the source's error", len(part), err)
		}

		id := uuid.New()
		source := newSource(1, 0)
		if _, total, err := d.Part(t.Context(), id, 0, source.write); total != 1 || err != nil {
			t.Errorf("the next file has %d parts (%v), want 1", total, err)
		}
		if _, _, err := d.Part(t.Context(), id, 1, source.write); !errors.Is(err, ErrBeyondEnd) {
			t.Errorf("a part beyond the end: %v", err)
		}
	})
}
