package gateway

import (
	"crypto/tls"
	"net"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/internal/hangup"
)

func TestHangUpBelowTLS(t *testing.T) {
	listener, err := net.Listen("unix", "") // an unused abstract address
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	conn, err := net.Dial("unix", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	secured := turn.NewTLSConn(conn, new(tls.Config), tls.Server).Conn // as in nbd.Server.ExportsOf
	if hangup.Received(secured) {
		t.Error("an open connection counts as closed")
	}
	listener.Close() // closes the other end, which is still in its queue
	if !hangup.Received(secured) {
		t.Error("a closed connection counts as open")
	}
}
