package sleep

import (
	"testing"
	"time"
)

func TestDelaysDoubleUpToMax(t *testing.T) {
	d := Backoff{Min: 10, Max: 45}
	for range 2 {
		for i, want := range []time.Duration{10, 20, 40, 45, 45} {
			if got := d.Next(); got != want {
				t.Errorf("delay %d is %v, want %v", i, got, want)
			}
		}
		d.Reset()
	}
}
