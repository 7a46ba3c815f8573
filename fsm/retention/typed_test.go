package retention

import (
	"slices"
	"strings"
	"testing"
)

func TestBareMonthsAreOnlyStored(t *testing.T) {
	for stored, shown := range map[string]string{"90m": "90mo", "30min,12m,2y": "30min,12mo,2y", "7d, 1m ,3mo": "7d, 1mo ,3mo"} {
		want, err := Parse(stored)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := ParseTyped(stored); err == nil || !strings.Contains(err.Error(), "min for minutes") {
			t.Errorf("typed as %q: %v", stored, err)
		}
		if got, err := ParseTyped(Display(stored)); Display(stored) != shown || err != nil || !slices.Equal(got, want) {
			t.Errorf("%q is displayed as %q, which parses as %v, %v", stored, Display(stored), got, err)
		}
	}
}
