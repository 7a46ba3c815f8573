package api

import (
	"net"

	"github.com/localsnap/localsnap/internal/tunnel"
)

// A tunnelListener accepts connections on which TLS will run, and which may become tunnels.
type tunnelListener struct{ net.Listener }

func (l tunnelListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return tunnel.BelowTLS(conn), nil
}
