package role

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/internal/hosts"
)

// outsideValidity reports whether err says that, by this machine's clock, a peer's certificate has expired or
// is not valid yet.
func outsideValidity(err error) bool {
	invalid, ok := errors.AsType[x509.CertificateInvalidError](err)
	return ok && invalid.Reason == x509.Expired
}

// reportRejection sends a notice with this machine's time to a server whose certificate it has rejected. A node
// whose clock is far off rejects all certificates, so the leader could not otherwise tell it from a dead one.
//
// The connection cannot authenticate the server. That is safe, because the notice has no secret and the reply is
// ignored. The server does authenticate the node.
func (r *reporter) reportRejection(ctx context.Context, server string, rejection error) {
	if !r.rejecting {
		r.rejecting = true
		r.log.Warn("cannot report, because a server's certificate is not valid at this time; check this machine's clock", "server", server, "err", rejection)
	}
	config := r.Identity.Reach(hosts.Of(server), identity.Server)
	config.InsecureSkipVerify = true
	unverified := &http.Transport{DisableKeepAlives: true, DialContext: func(_ context.Context, _, address string) (net.Conn, error) {
		conn, err := hosts.Dial(ctx, new(net.Dialer), address)
		if err != nil {
			return nil, err
		}
		return tls.Client(conn, config), nil
	}}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+server+inventory.NoticePath, bytes.NewReader(r.notice(rejection)))
	if err != nil {
		return
	}
	if response, err := unverified.RoundTrip(request); err == nil { // the next report causes another attempt
		response.Body.Close()
	}
}
