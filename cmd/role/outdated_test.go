package role

import (
	"strings"
	"testing"
	"time"
)

func TestStartedBefore(t *testing.T) {
	const shown = `Id=early.service
ActiveState=active
ActiveEnterTimestamp=Thu 2026-01-01 10:00:00 UTC

ActiveEnterTimestamp=Thu 2026-01-01 10:00:05 UTC
ActiveState=active
Id=late.service

Id=stopped.service
ActiveState=inactive
ActiveEnterTimestamp=Thu 2026-01-01 09:00:00 UTC

Id=absent.service
ActiveState=inactive
ActiveEnterTimestamp=
`
	for second, want := range map[int]string{0: "", 1: "early.service", 5: "early.service", 6: "early.service late.service"} {
		units, err := startedBefore(shown, time.Date(2026, 1, 1, 10, 0, second, 5e8, time.UTC))
		if got := strings.Join(units, " "); got != want || err != nil {
			t.Errorf("installed in second %d: got %q, %v; want %q", second, got, err, want)
		}
	}
	if _, err := startedBefore(strings.ReplaceAll(shown, "UTC", "CET"), time.Now()); err == nil {
		t.Error("a time in another zone is accepted")
	}
}
