package doctor

import (
	"strings"
	"testing"
	"time"
)

func TestDialedAddresses(t *testing.T) {
	const day, front = 24 * time.Hour, "10.0.0.10:5555"
	now := time.Date(2027, 1, 1, 12, 0, 0, 0, time.UTC)
	balancer := func(age, left time.Duration, public bool) []Dialed {
		return []Dialed{{Address: front, ValidFrom: now.Add(-age), ValidUntil: now.Add(left), Public: public}}
	}

	for name, c := range map[string]struct {
		dialed   []Dialed
		severity Severity
		what     string // empty if nothing is wrong
	}{
		"one cluster": {dialed: []Dialed{{Address: "m1", Clusters: []string{"a"}}, {Address: "m2", Clusters: []string{"a"}}, {Address: "old"}}},
		"two clusters": {
			[]Dialed{{Address: "m1", Clusters: []string{"b"}}, {Address: "m2", Clusters: []string{"a"}}, {Address: "m3", Clusters: []string{"a"}}},
			Problem, "different clusters: a at m2 and m3; b at m1",
		},
		"two clusters at one address": {[]Dialed{{Address: front, Clusters: []string{"a", "b"}}}, Problem, "different clusters"},

		"an outdated list": {[]Dialed{{Address: front, Unchecked: []string{"m3:5555", "m4:5555"}}}, Warning, "does not check m3:5555 and m4:5555"},

		"a new certificate":        {dialed: balancer(day, 364*day, false)},
		"expires soon":             {balancer(day, 10*day, false), Warning, "the load balancer at " + front + " expires on 2027-01-11"},
		"expired":                  {balancer(365*day, -day, false), Problem, "expired on 2026-12-31"},
		"public, and short-lived":  {balancer(3*day, 3*day, true), Note, "expires on 2027-01-04"},
		"public, and not renewed":  {balancer(70*day, 20*day, true), Warning, "expires on 2027-01-21"},
		"public, and just expired": {balancer(90*day, -time.Hour, true), Problem, "expired on 2027-01-01"},
	} {
		evidence := &Evidence{Now: now, Dialed: c.dialed, Ends: map[string]time.Time{front: c.dialed[0].ValidUntil}}
		var found []Finding
		for _, f := range Judge(evidence) {
			if f.Check == "dialed-addresses" || f.Check == "certificates" {
				found = append(found, f)
			}
		}

		if c.what == "" && len(found) == 0 {
			continue
		}
		if c.what == "" || len(found) != 1 || found[0].Severity != c.severity || !strings.Contains(found[0].What, c.what) {
			t.Errorf("%s: the findings are %+v", name, found)
		}
	}
}
