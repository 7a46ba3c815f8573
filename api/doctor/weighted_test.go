package doctor

import "testing"

func TestEmptyPoolHasNoWeight(t *testing.T) {
	var w WeightedPercent
	w.Add(32, 64, 1<<30, true)
	w.Add(0, 64, 0, true)
	if got := w.String(); got != "50%" {
		t.Errorf("got %s", got)
	}
	w.Add(0, 128, 0, false)
	if got := w.String(); got != "13%" {
		t.Errorf("with an unmeasured pool: got %s", got)
	}
}
