package supervisor

import (
	"bufio"
	"io"
	"net"
	"strings"
	"testing"
)

const (
	ownSession = "0x1: proto=unix_stream src=unix:1 fe=GLOBAL be=<NONE> srv=<none> ts=00 age=0s\n"
	stream     = "0x2: proto=tcpv4 src=10.0.0.20:4000 fe=api be=streams srv=s1 ts=00 age=9m\n"
	request    = "0x3: proto=tcpv4 src=10.0.0.20:4001 fe=api be=servers srv=s2 ts=00 age=1s\n"
	upload     = "0x4: proto=tcpv4 src=10.0.0.20:4002 fe=api be=<NONE> srv=<none> ts=00 age=0s\n" // its body is incomplete
)

func TestDrainWaitsOnlyForRequests(t *testing.T) {
	for sessions, want := range map[string]bool{ownSession: false, ownSession + stream: false, ownSession + stream + request: true, upload: true} {
		if got := hasRequests(sessions); got != want {
			t.Errorf("found requests: %v, in\n%s", got, sessions)
		}
	}
}

// Together, the replies of a busy HAProxy exceed the limit of one.
func TestEachReplyIsReadUpToItsPrompt(t *testing.T) {
	reply := ownSession + strings.Repeat(stream, 1<<20/len(stream)) + request + prompt
	near, far := net.Pipe()
	defer near.Close()
	go func() {
		for commands := bufio.NewScanner(far); commands.Scan(); {
			io.WriteString(far, reply)
		}
	}()

	s := statsSession{near}
	for read := 0; read <= maxReply; read += len(reply) {
		if got, err := s.ask("show sess"); got != reply {
			t.Fatalf("after %d bytes, the reply has %d bytes instead of %d: %v", read, len(got), len(reply), err)
		}
	}
}
