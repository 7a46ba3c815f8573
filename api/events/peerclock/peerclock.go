// Package peerclock reads the clock of a metadata server with which no TLS connection can be verified. If the clock of
// either side is far off, that side rejects the other's certificate, and the server seems to be down.
package peerclock

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"time"
)

// A Reading is a server's clock, and the period in which its certificate is valid.
type Reading struct {
	Ahead                 time.Duration // lower bound of its offset from this machine's clock
	ValidFrom, ValidUntil time.Time
}

// Read asks the server at an API address. It does not verify the server, because this machine's clock may be the
// wrong one. So it sends no credentials, and the result may serve only for a diagnosis.
func Read(ctx context.Context, address string) (Reading, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, "https://"+address+"/healthz", nil)
	if err != nil {
		return Reading{}, err
	}
	unverified := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	sent := time.Now()
	response, err := unverified.RoundTrip(request)
	if err != nil {
		return Reading{}, err
	}
	defer response.Body.Close()
	clock, err := http.ParseTime(response.Header.Get("Date"))
	if err != nil {
		return Reading{}, fmt.Errorf("read the clock of %s: %w", address, err)
	}
	ahead, behind := time.Until(clock), sent.Sub(clock)-time.Second // the header has whole seconds
	cert := response.TLS.PeerCertificates[0]
	return Reading{Ahead: max(ahead, 0) - max(behind, 0), ValidFrom: cert.NotBefore, ValidUntil: cert.NotAfter}, nil
}
