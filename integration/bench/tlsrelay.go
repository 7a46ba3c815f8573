package main

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
)

const (
	// tlsRelayArgument makes this program run serveTLSRelay.
	tlsRelayArgument = "tls-relay"
	tlsRelaySocket   = "relay.sock"
)

// serveTLSRelay passes the connections of a Unix socket to HAProxy over TLS, until the process is killed.
func serveTLSRelay() error {
	listener, err := net.Listen("unix", tlsRelaySocket)
	if err != nil {
		return err
	}

	for {
		client, err := listener.Accept()
		if err != nil {
			return err
		}
		server, err := tls.Dial("tcp", tcpFront, nil)
		if err != nil {
			return err
		}
		go forward(client, server)
		go forward(server, client)
	}
}

// forward copies with the same buffer size as a disk's relay. The wrappers keep io.CopyBuffer from choosing another.
func forward(to, from net.Conn) {
	defer to.Close()
	_, _ = io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, 256<<10)) // fio reports a failure
}

// relayIfChild does not return in the process of the relay.
func relayIfChild() {
	if len(os.Args) == 2 && os.Args[1] == tlsRelayArgument {
		fmt.Fprintln(os.Stderr, "bench: TLS relay:", serveTLSRelay())
		os.Exit(1)
	}
}
