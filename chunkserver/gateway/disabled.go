package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
)

// The gateway asks the leader about a client's user at each step of the negotiation, and afterward with each
// heartbeat. A client without TLS names no user, so disabling a user does not affect it. The revocation of its
// certificate takes effect at the same points.

// holderOf returns the name in the certificate of a connection's client, or "".
func holderOf(conn net.Conn) string {
	peer, _ := identity.PeerOf(tlsStateOf(conn))
	return peer.Name
}

// tlsStateOf returns the zero state for a connection without TLS.
func tlsStateOf(conn net.Conn) tls.ConnectionState {
	if secured, ok := conn.(*tls.Conn); ok {
		return secured.ConnectionState()
	}
	return tls.ConnectionState{}
}

// checkEnabled returns an error if the client's user is disabled, or if its certificate is revoked.
func (e exports) checkEnabled(ctx context.Context) error {
	if e.holder == "" {
		return nil
	}
	if err := e.gateway.Identity.CheckRevoked(tlsStateOf(e.conn)); err != nil {
		return fmt.Errorf("%w: %v", nbd.ErrForbidden, err)
	}
	return nbdError(e.gateway.volumes.Admit(ctx, e.admission(wire.Client{User: e.holder})))
}

// admission adds the client's credential to c. Only the connections of [Gateway.RemoteExports] have a holder without a certificate.
func (e exports) admission(c wire.Client) wire.Admission {
	if shown := tlsStateOf(e.conn).PeerCertificates; len(shown) > 0 {
		return wire.Admission{Client: c, Issued: identity.IssuedAt(shown[0])}
	}
	return wire.Admission{Client: c, HasToken: true}
}

// watch returns a form of d whose connection ends when the client's user is disabled, or its certificate is revoked.
// c names the export. If watch fails, it closes d.
func (e exports) watch(ctx context.Context, d device, c wire.Client) (nbd.Device, error) {
	if e.holder == "" {
		return d, nil
	}

	c.User = e.holder
	stop, closeDevice := e.gateway.volumes.Watch(c, e.disconnect), d.close
	stopRevocation := e.gateway.Identity.AfterRevocation(tlsStateOf(e.conn), e.disconnect)
	d.close = func(done bool) error {
		stop()
		stopRevocation()
		return closeDevice(done)
	}

	if err := e.gateway.volumes.Admit(ctx, e.admission(c)); err != nil {
		return nil, nbdError(errors.Join(err, d.close(false)))
	}
	return d, nil
}

// disconnect closes the socket below TLS, because closing TLS itself can wait for the client. The API ends the
// connections of [Gateway.RemoteExports] by itself.
func (e exports) disconnect() {
	if secured, ok := e.conn.(*tls.Conn); ok {
		secured.NetConn().Close()
	}
}
