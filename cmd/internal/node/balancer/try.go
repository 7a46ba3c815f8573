package balancer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// TryTimeout bounds one [Try]. It allows for one lost SYN.
const TryTimeout = 2 * time.Second

// ErrForeign means that a machine of another cluster, or of none, has answered at the cluster's address.
var ErrForeign = errors.New("a foreign machine answers")

// Try sends a health check through the cluster's address, on a new connection and without credentials.
// cluster is the cluster's ID, and authorities has its CA certificates.
func Try(ctx context.Context, at netip.AddrPort, cluster string, authorities *x509.CertPool) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("https://%s/readyz", at), nil)
	if err != nil {
		return err
	}

	direct := http.Client{
		Timeout:       TryTimeout,
		Transport:     &http.Transport{TLSClientConfig: &tls.Config{RootCAs: authorities}, DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	reply, err := direct.Do(request)
	if err != nil {
		return explain(err)
	}
	defer reply.Body.Close()

	replier := reply.Header.Get(inventory.HeaderCluster)
	switch {
	case replier != "" && replier != cluster:
		return fmt.Errorf("%w, for cluster %.40q", ErrForeign, replier)
	case reply.StatusCode != http.StatusOK:
		return fmt.Errorf("its health check returns status %d", reply.StatusCode)
	}
	return nil
}

// explain returns the reason for which a request has got no reply.
func explain(err error) error {
	rejection, rejected := errors.AsType[*tls.CertificateVerificationError](err)
	_, expired := errors.AsType[x509.CertificateInvalidError](err) // or not yet valid; a wrong clock can cause both
	_, notTLS := errors.AsType[tls.RecordHeaderError](err)
	failure, _ := errors.AsType[*url.Error](err) // Client.Do returns no other type

	switch {
	case rejected && !expired:
		return fmt.Errorf("%w, with a certificate for %.64q that the cluster has not issued for this address",
			ErrForeign, rejection.UnverifiedCertificates[0].Subject.CommonName)
	case notTLS, errors.Is(err, http.ErrSchemeMismatch):
		return fmt.Errorf("%w, without TLS", ErrForeign)
	case failure.Timeout():
		return errors.New("nothing answers")
	}

	if call, is := errors.AsType[*net.OpError](err); is {
		return call.Err // without the source port, which differs in each try
	}
	return failure.Err
}
