package integration

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// A nameServer knows at most the name localhost.
type nameServer struct {
	address   string
	localhost atomic.Pointer[[4]byte]
	queries   atomic.Int64
}

func startNameServer(t *testing.T) *nameServer {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &nameServer{address: conn.LocalAddr().String()}

	var serving sync.WaitGroup
	serving.Go(func() {
		for buffer := make([]byte, 512); ; s.queries.Add(1) {
			n, from, err := conn.ReadFrom(buffer)
			if err != nil {
				return
			}
			_, _ = conn.WriteTo(s.answer(buffer[:n]), from) // HAProxy asks again
		}
	})
	t.Cleanup(func() { conn.Close(); serving.Wait() })
	return s
}

func (s *nameServer) answer(query []byte) []byte {
	var m dnsmessage.Message
	if err := m.Unpack(query); err != nil || len(m.Questions) != 1 {
		return nil
	}
	question, address := m.Questions[0], s.localhost.Load()
	m.Response, m.Additionals = true, nil

	switch {
	case address == nil || question.Name.String() != "localhost.":
		m.RCode = dnsmessage.RCodeNameError
	case question.Type == dnsmessage.TypeA:
		header := dnsmessage.ResourceHeader{Name: question.Name, Class: dnsmessage.ClassINET, TTL: 1}
		m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AResource{A: *address}}}
	}
	reply, _ := m.Pack() // the message has just been unpacked
	return reply
}

// shippedFilesWith returns a directory with HAProxy's files, after the edits that a replacer makes.
func shippedFilesWith(t *testing.T, edits *strings.Replacer) string {
	t.Helper()
	dir := t.TempDir()
	for _, name := range []string{"haproxy.cfg", "haproxy-400.http"} {
		text, err := os.ReadFile(filepath.Join(shippedFiles, name))
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, name), []byte(edits.Replace(string(text))), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// HAProxy starts although one name is missing. It keeps a name that only /etc/hosts has, and follows one in DNS.
func TestHAProxyResolvesNames(t *testing.T) {
	t.Parallel()
	names := startNameServer(t)
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	_, serverPort, _ := net.SplitHostPort(loopback(port + 1))
	for _, host := range []string{"127.0.0.1", "127.0.0.2"} {
		server := httptest.NewUnstartedServer(http.HandlerFunc(replyWithAddress))
		server.Listener.Close()
		if server.Listener, err = net.Listen("tcp", net.JoinHostPort(host, serverPort)); err != nil {
			t.Fatal(err)
		}
		server.Start()
		defer server.Close()
	}

	// The file gets the test's name server, and holds no failure, so that the test need not wait for half a minute.
	resolver := "nameserver test " + names.address + "\ntimeout retry 20ms\ntimeout resolve 20ms\nhold nx 1ms"
	setup := balancer.Setup{
		Kind: balancer.HAProxy, Deploy: shippedFilesWith(t, strings.NewReplacer("parse-resolv-conf", resolver)),
		Listen: loopback(port), Servers: []string{"localhost:" + serverPort, "missing.invalid:" + serverPort},
	}
	cmd := setup.Command(t)
	cmd.Env = append(cmd.Env, "RES_OPTIONS=attempts:0") // the C library must ask no name server of this machine
	launchBalancerCommand(t, setup, cmd, filepath.Join(t.TempDir(), "log"))
	front := &front{t: t, ctx: testContext(t, time.Minute), address: setup.Listen}

	if err := wait(front.ctx, "many failed queries", func() (bool, error) { return names.queries.Load() > 100, nil }); err != nil {
		t.Fatal(err)
	}
	if _, body, err := front.get(front.ctx, "/"); body != "127.0.0.1:"+serverPort {
		t.Fatalf("with the name in /etc/hosts, the reply is %s, %v", body, err)
	}

	names.localhost.Store(&[4]byte{127, 0, 0, 2})
	err = wait(front.ctx, "a reply from the new address", func() (bool, error) {
		_, body, err := front.get(front.ctx, "/")
		return body == "127.0.0.2:"+serverPort, err
	})
	if err != nil {
		t.Error(err)
	}
}

// nginx serves with servers that it lists by a DNS name or an IPv6 address. It accepts only a server's certificate there.
func TestNginxBalancerTakesNamesAndIPv6(t *testing.T) {
	t.Parallel()
	tier.Long(t)
	need(t, "nginx")

	for _, c := range []struct {
		listed, certified string
		role              identity.Role
		want              int
	}{
		{"localhost", "localhost", identity.Server, http.StatusOK},
		{"localhost", "127.0.0.1", identity.Server, http.StatusOK},
		{"::ffff:127.0.0.1", "127.0.0.1", identity.Server, http.StatusOK},
		{"localhost", "localhost", identity.Chunkserver, http.StatusServiceUnavailable},
	} {
		list := func(s *balancer.Setup) {
			for i, server := range s.Servers {
				_, port, _ := net.SplitHostPort(server)
				s.Servers[i] = net.JoinHostPort(c.listed, port)
			}
		}
		front := fakeServers{host: c.certified, role: c.role, adjust: list}.startBehind(t, balancer.Nginx)
		if status, body, err := front.get(front.ctx, "/"); status != c.want {
			t.Errorf("%+v: status %d: %s, %v", c, status, body, err)
		}
	}
}
