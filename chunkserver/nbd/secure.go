package nbd

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/turn"
)

// If a Server has TLS, a client must begin with STARTTLS, and nothing is listed or opened before
// that. Optional TLS would let a man in the middle downgrade the connection.

// barred rejects an option that comes before a required STARTTLS, and reports whether it did.
func (n *negotiation) barred(option uint32) (bool, error) {
	if n.tls == nil || n.secured || option == optStartTLS || option == optAbort {
		return false, nil
	}
	if option == optExportName { // has no error reply
		return true, errors.New("client opens an export without TLS")
	}
	n.reply(option, repErrTLSRequired, []byte("this server requires STARTTLS"))
	return true, nil
}

// startTLS secures the connection.
func (n *negotiation) startTLS(ctx context.Context, d *decoder) error {
	switch {
	case n.tls == nil:
		n.reply(optStartTLS, repErrUnsup, nil)
		return nil
	case n.secured || d.end() != nil:
		n.reply(optStartTLS, repErrInvalid, nil)
		return nil
	case n.in.Buffered() > 0:
		// A man in the middle could have injected this plaintext, to be processed as if it had
		// arrived over TLS.
		return errors.New("client sent data before the TLS handshake")
	}
	n.reply(optStartTLS, repAck, nil)
	if err := n.out.Flush(); err != nil {
		return err
	}
	conn := turn.NewTLSConn(n.conn, n.tls, tls.Server)
	if err := conn.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("TLS handshake: %w", err)
	}
	n.secured = true
	n.backlog = &backlog{socket: turn.SocketOf(conn)}
	n.backlog.source = conn.Tap(n.backlog)
	n.conn, n.in, n.out = conn, bufio.NewReaderSize(turn.Reader(conn), readAheadSize), bufio.NewWriter(conn)
	n.selectExports()
	return nil
}

// selectExports determines the client's exports, once its identity is known.
func (n *negotiation) selectExports() {
	if n.exportsOf == nil {
		return
	}
	conn := n.conn
	if secured, ok := conn.(*turn.TLSConn); ok {
		conn = secured.Conn // see Server.ExportsOf
	}
	n.exports = n.exportsOf(conn)
}
