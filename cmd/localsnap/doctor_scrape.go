package main

import (
	"context"
	"crypto/tls"
	"errors"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/events/peerclock"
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
			m, err := scrape.Role(ctx, a.api.HTTP, a.urlOf(address))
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

// readClock adds the clock of a server and the validity period of its certificate to s, if the server replies.
func readClock(ctx context.Context, s *doctor.Asked) {
	if r, err := peerclock.Read(ctx, s.Address); err == nil {
		s.Ahead, s.ValidFrom, s.ValidUntil = r.Ahead, r.ValidFrom, r.ValidUntil
	}
}
