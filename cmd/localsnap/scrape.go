package main

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cmd/role/scrape"
)

// figures extracts the values that doctor checks from a role's metrics.
func figures(m scrape.Metrics) doctor.Figures {
	f := doctor.Figures{
		Troubles:   m.Labels("localsnap_certificate_troubles", "trouble"),
		MaxFiles:   uint64(m.Sum("process_max_fds")),
		Sync:       time.Duration(m.Mean("localsnap_journal_sync_duration_seconds") * float64(time.Second)),
		Clients:    uint64(m.Sum("localsnap_gateway_connections")),
		MaxClients: uint64(m.Sum("localsnap_gateway_max_connections")),
	}
	if end := m.Sum("localsnap_certificate_expiry_timestamp_seconds"); end != 0 {
		f.CertificateEnd = time.Unix(int64(end), 0)
	}
	return f
}

// scrapeServers scrapes the metrics of the metadata servers concurrently.
func (a *access) scrapeServers(ctx context.Context, addresses []string) []doctor.Asked {
	if a.Socket != "" {
		addresses = []string{"localhost"} // the socket reaches only the local server
	}
	answers := make([]doctor.Asked, len(addresses))
	var all sync.WaitGroup
	for i, address := range addresses {
		all.Go(func() {
			sent := time.Now()
			m, err := scrape.Role(ctx, a.api.HTTP, "http://"+address)
			answers[i] = doctor.Asked{
				Address: address, Err: err, Refused: errors.Is(err, scrape.ErrNotTold), Ahead: m.Ahead(sent, time.Now()), Figures: figures(m),
			}
			if a.hasCertificates() && (answers[i].Refused || errors.As(err, new(*tls.CertificateVerificationError))) {
				readClock(ctx, &answers[i])
			}
		})
	}
	all.Wait()
	return answers
}

// readUnreachedClocks reads the clocks of the servers that one without a leader does not reach, because a wrong
// clock on either side has that effect. It omits those that do not reply, and those that have been asked.
func readUnreachedClocks(ctx context.Context, refusal error, asked []doctor.Asked) []doctor.Asked {
	missing, ok := errors.AsType[*doctor.NoLeader](refusal)
	if !ok {
		return nil
	}
	answers := make([]doctor.Asked, len(missing.Unreachable))
	var all sync.WaitGroup
	for i, s := range missing.Unreachable {
		if !slices.ContainsFunc(asked, func(other doctor.Asked) bool { return other.Address == s.Address }) {
			answers[i].Address = s.Address
			all.Go(func() { readClock(ctx, &answers[i]) })
		}
	}
	all.Wait()
	return slices.DeleteFunc(answers, func(s doctor.Asked) bool { return s.ValidUntil.IsZero() })
}

// readClock adds the clock of a server and the validity period of its certificate to s, if the server replies. It
// verifies nothing, because this machine's clock may be the wrong one, and so it sends no credentials.
func readClock(ctx context.Context, s *doctor.Asked) {
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, "https://"+s.Address+"/healthz", nil)
	if err != nil {
		return
	}
	unverified := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	sent := time.Now()
	response, err := unverified.RoundTrip(request)
	if err != nil {
		return
	}
	defer response.Body.Close()
	clock, err := http.ParseTime(response.Header.Get("Date"))
	if err != nil {
		return
	}
	ahead, behind := time.Until(clock), sent.Sub(clock)-time.Second // the header has whole seconds
	s.Ahead = max(ahead, 0) - max(behind, 0)
	cert := response.TLS.PeerCertificates[0]
	s.ValidFrom, s.ValidUntil = cert.NotBefore, cert.NotAfter
}
