package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// renewBefore is how long before expiry a certificate is reported.
const renewBefore = 30 * 24 * time.Hour

// ended reports whether the role at address presents an expired certificate.
func (e *Evidence) ended(address string) bool {
	end, shown := e.Ends[address]
	return shown && end.Before(e.Now)
}

func checkCertificates(e *Evidence, found *findings) {
	holders := make(map[string][]string) // roles, by expiry text
	add := func(who string, end time.Time) {
		expiry := "expires on " + end.Format(time.DateOnly)
		if end.Before(e.Now) {
			expiry = "expired on " + end.Format(time.DateOnly)
		}
		if end.Sub(e.Now) < renewBefore && !slices.Contains(holders[expiry], who) {
			holders[expiry] = append(holders[expiry], who)
		}
	}
	check := func(who string, f *Figures) {
		if !f.CertificateEnd.IsZero() {
			add(who, f.CertificateEnd)
		}
		for _, trouble := range f.Troubles {
			found.add(Problem, fmt.Sprintf("%s has a certificate error: %s", who, trouble),
				"It may accept peers that it should reject, or reject valid ones.",
				hand("fix the file in its --tls directory; no restart is needed"))
		}
	}
	for i := range e.Asked {
		check("server "+e.Asked[i].Address, &e.Asked[i].Figures)
	}
	for i := range e.Roles {
		if r := &e.Roles[i]; r.Role != "server" {
			check(r.name(), &r.Figures)
		}
	}
	names := make(map[string]string)
	for _, c := range e.Fleet.Chunkservers {
		names[c.Address] = e.name(c)
	}
	for _, address := range slices.Sorted(maps.Keys(e.Ends)) {
		add(cmp.Or(names[address], "server "+address), e.Ends[address])
	}
	for _, expiry := range slices.Sorted(maps.Keys(holders)) {
		severity, why := Warning, "After that date, peers and clients reject its connections."
		if strings.HasPrefix(expiry, "expired") {
			severity, why = Problem, "Peers and clients reject its connections, even if it is running."
		}
		found.add(severity, fmt.Sprintf("the certificate of %s %s", strings.Join(holders[expiry], ", "), expiry), why,
			hand("issue a new certificate and copy it there; no restart is needed: localsnap cert node --help"))
	}
}
