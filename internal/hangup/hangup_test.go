package hangup

import (
	"fmt"
	"net"
	"testing"
)

func TestAcceptWaitingSkipsAbandonedConnections(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dial := func() net.Conn {
		conn, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprint(conn, "hello")
		return conn
	}

	for range 3 {
		dial().Close()
	}
	waiting := dial()
	defer waiting.Close()

	accepted, err := AcceptWaiting(l)
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	if got, want := accepted.RemoteAddr().String(), waiting.LocalAddr().String(); got != want {
		t.Errorf("accepted the connection from %s, want the one from %s", got, want)
	}
}
