package doctor

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// renewBefore is how long before expiry a certificate is reported.
const renewBefore = 30 * 24 * time.Hour

// endAt returns when the certificate of the role at address expires, or the zero time if that is unknown.
func (e *Evidence) endAt(address string) time.Time {
	if balancer := e.balancerAt(address); balancer != nil {
		return balancer.ValidUntil
	}
	if end, asked := e.Ends[address]; asked || e.Watch == nil {
		return end
	}
	if end, probed := e.Watch.Certificates[address]; probed {
		return time.UnixMicro(int64(end))
	}
	return time.Time{}
}

// ended reports whether the role at address presents an expired certificate.
func (e *Evidence) ended(address string) bool {
	end := e.endAt(address)
	return !end.IsZero() && end.Before(e.Now)
}

// expiry returns the key of the finding that the certificate at address has expired, or "".
func (e *examination) expiry(address string) string {
	k := certificateKey(e.holder(address))
	if found := e.byKey[k]; found != nil && found.Severity == Problem && (e.ended(address) || e.enrolled(address) != nil) {
		return k
	}
	return ""
}

func hasCertificate(m client.Machine) bool {
	return m.State == client.MachineEnrolled || m.State == client.MachineExpired
}

// enrolled returns the machine at address, if it has a certificate from the cluster.
func (e *Evidence) enrolled(address string) *client.Machine {
	for i, m := range e.Machines.Machines {
		if hasCertificate(m) && slices.Contains(m.Addresses, machine(address)) {
			return &e.Machines.Machines[i]
		}
	}
	return nil
}

// holder returns the name of the machine at address, or else its host.
func (e *Evidence) holder(address string) string {
	if m := e.enrolled(address); m != nil {
		return m.Name
	}
	return machine(address)
}

// checkCertificates reports for each machine the certificate that expires first.
func checkCertificates(e *examination) {
	ends := make(map[string]time.Time) // by holder; zero if unknown
	add := func(holder string, end time.Time) {
		if first := ends[holder]; first.IsZero() || !end.IsZero() && end.Before(first) {
			ends[holder] = end
		}
	}
	for _, m := range e.Machines.Machines {
		if hasCertificate(m) {
			add(m.Name, time.UnixMicro(int64(m.Expires)))
		}
	}
	for _, address := range append(e.Addresses(), slices.Collect(maps.Keys(e.Ends))...) {
		if e.balancerAt(address) != nil { // checkDialed reports it
			continue
		}
		if _, asked := e.Ends[address]; asked || e.enrolled(address) == nil { // the leader's probe may predate a renewal
			add(e.holder(address), e.endAt(address))
		}
	}
	for _, s := range e.Asked {
		add(e.holder(s.Address), s.CertificateEnd)
		checkCertificateFiles(e, "server "+s.Address, s.Troubles)
	}
	for _, r := range e.Roles {
		if r.Role != "server" {
			add(r.name(), r.CertificateEnd)
			checkCertificateFiles(e, r.name(), r.Troubles)
		}
	}
	for _, holder := range slices.Sorted(maps.Keys(ends)) {
		checkExpiry(e, certificateKey(holder), ends[holder])
	}
}

// Addresses returns those of the servers and chunkservers, at which their certificates can be read.
func (e *Evidence) Addresses() (all []string) {
	for _, s := range e.Servers.Servers {
		all = append(all, s.Address)
	}
	for _, c := range e.Fleet.Chunkservers {
		all = append(all, c.Address)
	}
	return all
}

func checkExpiry(e *examination, k string, end time.Time) {
	date := end.UTC().Format(time.DateOnly)
	renew := steps(run("issue a new certificate and copy it there, which needs no restart", "localsnap cert node --help"))
	switch {
	case end.IsZero():
		e.unknown(k)
	case end.Before(e.Now):
		e.add(Finding{
			Key: k, Severity: Problem, Title: k + " has expired", What: k + " expired on " + date,
			Why: "Peers and clients reject its connections, so its roles count as down even if they run.", Actions: renew,
		}).absorbedBy(e.misleadingClock)
	case end.Sub(e.Now) < renewBefore:
		e.add(Finding{
			Key: k, Severity: Warning, Title: k + " expires soon", What: k + " expires on " + date,
			Why: "After that date, peers and clients reject its connections.", Actions: renew,
		}).absorbedBy(e.misleadingClock)
	default:
		e.sound(k, k+" was renewed")
	}
}

// checkCertificateFiles reports the errors with which a role has loaded its files.
func checkCertificateFiles(e *examination, role string, troubles []string) {
	for _, trouble := range troubles {
		e.add(Finding{
			Key: key("certificate-file", role+" "+trouble), Severity: Problem, What: fmt.Sprintf("%s has a certificate error: %s", role, trouble),
			Why: "It may accept peers that it should reject, or reject valid ones.", Actions: steps(hand("fix the file in its --tls directory; no restart is needed")),
		})
	}
}
