package identity

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf16"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const year = 365 * 24 * time.Hour

// authority makes one for a test.
func authority(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "ca")
	if err := NewAuthority(dir, 2*year); err != nil {
		t.Fatal(err)
	}
	return dir
}

// issue makes a certificate for a test and returns its directory.
func issue(t *testing.T, ca string, valid time.Duration, host string, roles ...Role) string {
	t.Helper()
	dir := t.TempDir()
	if err := Issue(ca, dir, Holder{"m", roles}, []string{host}, valid); err != nil {
		t.Fatal(err)
	}
	return dir
}

func open(t *testing.T, dir string) *Identity {
	t.Helper()
	i, err := Open(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return i
}

// echo runs an echo server with the given identity for clients that have one of the roles.
func echo(t *testing.T, as *Identity, roles ...Role) (address string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	secured := as.Listen(l, roles...)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			c, err := secured.Accept()
			if err != nil {
				return
			}
			io.Copy(c, c)
			c.Close()
		}
	}()
	t.Cleanup(func() { l.Close(); <-ended })
	return l.Addr().String()
}

// try says something to whom it expects to have one of the roles, and returns
// what went wrong.
func try(t *testing.T, as *Identity, address string, roles ...Role) error {
	c, err := as.Dialer(roles...)(t.Context(), address)
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := c.Write([]byte("hello")); err != nil {
		return err
	}
	_, err = io.ReadFull(c, make([]byte, 5)) // in TLS 1.3, a caller hears here that it was refused
	return err
}

func TestWhoMayCallWhom(t *testing.T) {
	t.Parallel()
	ca, otherCA := authority(t), authority(t)
	server := open(t, issue(t, ca, year, "127.0.0.1", Server))
	address := echo(t, server, Chunkserver, Gateway)

	over := open(t, issue(t, ca, year, "h", Gateway))
	if err := Issue(ca, over.dir, Holder{"m", []Role{Gateway}}, nil, -time.Minute); err != nil {
		t.Fatal(err)
	}
	stranger := open(t, issue(t, otherCA, year, "h", Gateway))
	trusted, err := os.ReadFile(filepath.Join(ca, authorityCert))
	if err != nil {
		t.Fatal(err)
	}
	if err := replace(filepath.Join(stranger.dir, authorityCert), trusted, 0o644); err != nil {
		t.Fatal(err)
	}
	anonymous := open(t, issue(t, ca, year, "h", User))
	for _, file := range []string{clientCert, clientKey} {
		if err := os.Remove(filepath.Join(anonymous.dir, file)); err != nil {
			t.Fatal(err)
		}
	}
	for name, caller := range map[string]struct {
		*Identity
		ok bool
	}{
		"a gateway":                    {open(t, issue(t, ca, year, "h", Gateway)), true},
		"a machine with several roles": {open(t, issue(t, ca, year, "h", Server, Chunkserver)), true},
		"another server":               {open(t, issue(t, ca, year, "h", Server)), false},
		"an administrator":             {open(t, issue(t, ca, year, "h", Admin)), false},
		"a certificate that is over":   {over, false},
		"another authority's":          {stranger, false},
		"no certificate":               {anonymous, false},
		"no TLS":                       {nil, false},
	} {
		if err := try(t, caller.Identity, address, Server); (err == nil) != caller.ok {
			t.Errorf("%s: %v", name, err)
		}
	}

	gateway := open(t, issue(t, ca, year, "h", Gateway))
	for name, callee := range map[string]*Identity{
		"a gateway for a server":     open(t, issue(t, ca, year, "127.0.0.1", Gateway)),
		"the server of another host": open(t, issue(t, ca, year, "127.0.0.2", Server)),
		"another authority's server": open(t, issue(t, otherCA, year, "127.0.0.1", Server)),
	} {
		if err := try(t, gateway, echo(t, callee, Gateway), Server); err == nil {
			t.Errorf("%s is taken", name)
		}
	}
}

// A renewal or revocation applies to the next connection.
func TestFilesAreReloaded(t *testing.T) {
	t.Parallel()
	ca := authority(t)
	server := open(t, issue(t, ca, year, "127.0.0.1", Server))
	caller := open(t, issue(t, ca, year, "h", Gateway))
	address := echo(t, server, Gateway)
	check := func(what string, ok bool) {
		t.Helper()
		if err := try(t, caller, address, Server); (err == nil) != ok {
			t.Errorf("%s: %v", what, err)
		}
	}
	check("at first", true)
	revoke := func(format string) {
		t.Helper()
		text := strings.ReplaceAll(format, "SERIAL", strings.ToUpper(caller.Certificate().SerialNumber.Text(16)))
		if err := os.WriteFile(filepath.Join(server.dir, revokedFile), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, text := range []string{"# lost\nSERIAL\n", "SERIAL # lost\n", " 0SERIAL\r\n", "SERIAL\nthe other one, too\n", "the other one\n\nSERIAL"} {
		revoke(text)
		check(text, false)
		revoke("")
		check("revoked no more", true)
	}
	if err := os.Remove(filepath.Join(server.dir, serverCert)); err != nil { // half replaced
		t.Fatal(err)
	}
	check("a certificate that is being replaced", true)
	revoke("SERIAL")
	check("revoked meanwhile", false)
	if err := Issue(ca, caller.dir, Holder{"m", []Role{Gateway}}, nil, year); err != nil {
		t.Fatal(err)
	}
	check("renewed", true)
}

// An unusable file is reported while it exists, and logged once.
func TestTroubles(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	i, err := Open(issue(t, authority(t), year, "h", Server), slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	if found := i.Troubles(); len(found) != 0 {
		t.Errorf("at first: %q", found)
	}
	revoked := filepath.Join(i.dir, revokedFile)
	if err := os.WriteFile(revoked, []byte("serial=ab\nann's\n12 34\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(i.dir, serverCert)); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		found := strings.Join(i.Troubles(), "\n")
		for _, want := range []string{"server-cert.pem: no such file", `line 2 of the file revoked: "ann's"`, `line 3 of the file revoked: "12 34"`} {
			if !strings.Contains(found, want) {
				t.Errorf("%q is not told:\n%s", want, found)
			}
		}
	}
	if n := strings.Count(log.String(), "level=ERROR"); n != 3 {
		t.Errorf("logged %d errors, want 3:\n%s", n, log.String())
	}
}

// The CA rotation in docs/install/security.md never rejects a valid peer, and finally rejects certificates
// of the old CA.
func TestAuthorityIsReplaced(t *testing.T) {
	t.Parallel()
	before, after := authority(t), authority(t)
	server, caller := open(t, issue(t, before, year, "127.0.0.1", Server)), open(t, issue(t, before, year, "h", Gateway))
	late := open(t, issue(t, before, year, "h", Gateway))
	address := echo(t, server, Gateway)
	check := func(step string, caller *Identity, ok bool) {
		t.Helper()
		if err := try(t, caller, address, Server); (err == nil) != ok {
			t.Errorf("%s: %v", step, err)
		}
	}
	trusted := func(dir string) []byte {
		t.Helper()
		text, err := os.ReadFile(filepath.Join(dir, authorityCert))
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	trust := func(dir string, authorities ...[]byte) {
		t.Helper()
		if err := replace(filepath.Join(dir, authorityCert), bytes.Join(authorities, nil), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	renew := func(id *Identity, role Role) {
		t.Helper()
		if err := Issue(after, id.dir, Holder{"m", []Role{role}}, []string{"127.0.0.1"}, year); err != nil {
			t.Fatal(err)
		}
	}
	first, second := trusted(before), trusted(after)
	for _, id := range []*Identity{server, caller, late} {
		trust(id.dir, first, second)
		check("both are being trusted", caller, true)
	}
	trust(after, second, first)
	renew(server, Server)
	check("the server has its new certificate", caller, true)
	renew(caller, Gateway)
	check("the caller has, too", caller, true)
	trust(server.dir, second)
	check("the old one is trusted no more", caller, true)
	check("who has a certificate of the old one", late, false)
}

// Files with a byte order mark or another editor's encoding are still read.
func TestEditedFiles(t *testing.T) {
	t.Parallel()
	dir := issue(t, authority(t), year, "h", Server)
	serial := open(t, dir).Certificate().SerialNumber.Text(16)
	texts := map[string]string{revokedFile: serial + "\r\n"}
	for _, name := range []string{authorityCert, serverCert, serverKey} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		texts[name] = string(text)
	}
	for encoding, encode := range map[string]func(string) []byte{
		"marked UTF-8": func(text string) []byte { return []byte("\ufeff" + text) },
		"UTF-16": func(text string) (encoded []byte) {
			for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
				encoded = binary.LittleEndian.AppendUint16(encoded, unit)
			}
			return encoded
		},
	} {
		for name, text := range texts {
			if err := os.WriteFile(filepath.Join(dir, name), encode(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if i := open(t, dir); i.Certificate() == nil || i.credentials.revoked.lines[serial] == "" {
			t.Errorf("%s: the certificate is %v, revoked are %v", encoding, i.Certificate(), i.credentials.revoked)
		}
	}
}

// An interrupted NewAuthority can be repeated.
func TestInterruptedNewAuthority(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, authorityCert), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := NewAuthority(dir, year); err == nil {
		t.Fatal("a directory is a certificate")
	}
	if err := os.Remove(filepath.Join(dir, authorityCert)); err != nil {
		t.Fatal(err)
	}
	if err := NewAuthority(dir, year); err != nil {
		t.Error(err)
	}
}

func TestRefusedDirectories(t *testing.T) {
	t.Parallel()
	ca := authority(t)
	if err := NewAuthority(ca, year); err == nil {
		t.Error("an authority was replaced")
	}
	if err := Issue(ca, t.TempDir(), Holder{"m", []Role{Server}}, nil, 3*year); err == nil || !strings.Contains(err.Error(), "authority itself expires") {
		t.Errorf("a certificate that outlives its authority: %v", err)
	}
	for want, spoil := range map[string]func(dir string) error{
		"can be read by others": func(dir string) error { return os.Chmod(filepath.Join(dir, serverKey), 0o640) },
		"revoked: is a direc":   func(dir string) error { return os.Mkdir(filepath.Join(dir, revokedFile), 0o755) },
		"holds no certificate":  func(dir string) error { return os.WriteFile(filepath.Join(dir, authorityCert), nil, 0o644) },
		"ca-cert.pem: no such":  func(dir string) error { return os.Remove(filepath.Join(dir, authorityCert)) },
		"private key does not ma": func(dir string) error {
			return os.Rename(filepath.Join(issue(t, ca, year, "h", Server), serverKey), filepath.Join(dir, serverKey))
		},
	} {
		dir := issue(t, ca, year, "h", Server)
		if err := spoil(dir); err != nil {
			t.Fatal(err)
		}
		if _, err := Open(dir, slog.New(slog.DiscardHandler)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error that says %q", err, want)
		}
	}
	machine := open(t, issue(t, ca, year, "10.0.0.1", Server))
	for want, err := range map[string]error{
		"--role gateway":  machine.Serves(Gateway, ""),
		"--host 10.0.0.2": machine.Serves(Server, "10.0.0.2"),
		"cert node":       open(t, issue(t, ca, year, "", User)).Serves(Server, ""),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error that says %q", err, want)
		}
	}
	if err := machine.Serves(Server, "10.0.0.1"); err != nil {
		t.Error(err)
	}
}

// The approach and arrival of a certificate's expiry are logged even without connections, and its
// expiry time stays available.
func TestCertificateEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		i, err := Open(issue(t, authority(t), time.Hour, "h", Server), slog.New(slog.NewTextHandler(&log, nil)))
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		var watch sync.WaitGroup
		watch.Go(func() { i.Watch(ctx) })
		time.Sleep(time.Hour - time.Second)
		synctest.Wait()
		if text := log.String(); strings.Count(text, "expires soon") != 1 || strings.Contains(text, "expired on") || i.Valid() != nil {
			t.Errorf("before the end, %v:\n%s", i.Valid(), text)
		}
		time.Sleep(watchPeriod + 2*time.Second)
		synctest.Wait()
		if text := log.String(); strings.Count(text, "expired on") != 1 {
			t.Errorf("after the end:\n%s", text)
		}
		if i.Valid() == nil || !i.Certificate().NotAfter.Before(time.Now()) || len(i.Troubles()) != 0 {
			t.Errorf("after the end: %v, %v, %q", i.Valid(), i.Certificate().NotAfter, i.Troubles())
		}
		time.Sleep(remindPeriod + watchPeriod)
		cancel()
		watch.Wait()
		if n := strings.Count(log.String(), "expired on"); n != 2 {
			t.Errorf("a day later, it was said %d times", n)
		}
	})
}

// Caller explains why it rejects a certificate.
func TestCaller(t *testing.T) {
	t.Parallel()
	ca := authority(t)
	server := open(t, issue(t, ca, year, "127.0.0.1", Server))
	ended, lost, anonymous := issue(t, ca, year, "h", User), issue(t, ca, year, "h", User), issue(t, ca, year, "h", User)
	if err := Issue(ca, ended, Holder{"m", []Role{User}}, nil, -time.Minute); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(server.dir, revokedFile), []byte(open(t, lost).Certificate().SerialNumber.Text(16)), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{clientCert, clientKey} {
		if err := os.Remove(filepath.Join(anonymous, file)); err != nil {
			t.Fatal(err)
		}
	}
	stranger := issue(t, authority(t), year, "h", User)
	trusted, err := os.ReadFile(filepath.Join(ca, authorityCert))
	if err != nil {
		t.Fatal(err)
	}
	if err := replace(filepath.Join(stranger, authorityCert), trusted, 0o644); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ dir, name, refusal string }{
		{issue(t, ca, year, "h", User), "m", ""},
		{anonymous, "", ""},
		{issue(t, ca, year, "h", Gateway), "", "has none of the roles user"},
		{ended, "", "is valid from"},
		{lost, "", "is revoked"},
		{stranger, "", "was not issued by this cluster"},
	} {
		here, there := net.Pipe()
		caller := open(t, c.dir)
		config := caller.config(caller.current(), []Role{Server})
		config.ServerName, config.RootCAs = "127.0.0.1", caller.credentials.trusted
		var greeting sync.WaitGroup
		greeting.Go(func() {
			if err := tls.Client(there, config).HandshakeContext(t.Context()); err != nil {
				t.Error(err)
			}
		})
		met := tls.Server(here, server.Meet())
		if err := met.HandshakeContext(t.Context()); err != nil {
			t.Error(err)
		}
		greeting.Wait()
		holder, err := server.Caller(met.ConnectionState(), User)
		if holder.Name != c.name || (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("got %q, %v; want %q, %q", holder, err, c.name, c.refusal)
		}
		here.Close()
		there.Close()
	}
}

// A client that never starts the handshake times out.
func TestSilentCaller(t *testing.T) {
	ca := authority(t)
	server := open(t, issue(t, ca, year, "h", Server))
	synctest.Test(t, func(t *testing.T) {
		here, there := net.Pipe()
		defer there.Close()
		began := time.Now()
		accepted, err := server.Listen(&one{conn: here}, Gateway).Accept()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := accepted.Read(make([]byte, 1)); err == nil || time.Since(began) != handshakeTimeout {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
		accepted.Close()
	})
}

// Unauthenticated connections are limited.
func TestStrangersAreLimited(t *testing.T) {
	t.Parallel()
	ca := authority(t)
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer inner.Close()
	l := open(t, issue(t, ca, year, "127.0.0.1", Server)).Listen(inner, Gateway)
	call := func() net.Conn {
		t.Helper()
		c, err := net.Dial("tcp", inner.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	accept := func() net.Conn {
		t.Helper()
		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	var handshakes []net.Conn
	for range maxHandshakes {
		call()
		handshakes = append(handshakes, accept())
	}
	next := make(chan net.Conn)
	go func() {
		c, _ := l.Accept()
		next <- c
	}()
	if _, err := call().Read(make([]byte, 1)); err == nil { // returns when it is hung up on
		t.Error("a stranger too many is answered")
	}
	handshakes[0].Close()
	caller := open(t, issue(t, ca, year, "h", Gateway))
	ended := make(chan error)
	go func() { ended <- try(t, caller, inner.Addr().String(), Server) }()
	c := <-next
	go func() { io.Copy(c, c); c.Close() }()
	if err := <-ended; err != nil {
		t.Errorf("one who says who it is: %v", err)
	}
	call()
	accept() // as there is room again
}

// one is a listener with one connection.
type one struct {
	net.Listener
	conn net.Conn
}

func (l *one) Accept() (net.Conn, error) { return l.conn, nil }

// Large writes take few system calls, and a peer that does not read cannot block Close.
func TestLargeWrites(t *testing.T) {
	t.Parallel()
	ca := authority(t)
	address := echo(t, open(t, issue(t, ca, year, "127.0.0.1", Server)), Gateway)
	c, err := open(t, issue(t, ca, year, "h", Gateway)).Dialer(Server)(t.Context(), address)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	sent := make([]byte, 5<<20+1)
	rand.NewChaCha8([32]byte{}).Read(sent)
	var writers sync.WaitGroup
	writers.Go(func() {
		if _, err := c.Write(sent); err != nil {
			t.Error(err)
		}
	})
	got := make([]byte, len(sent))
	if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("what comes back differs, or does not come: %v", err)
	}
	writers.Wait()

	stuck := make(chan error)
	go func() { // more than the socket buffers hold, and the echo is not read
		_, err := c.Write(make([]byte, 64<<20))
		stuck <- err
	}()
	if _, err := c.Read(make([]byte, 1)); err != nil { // the write has begun
		t.Fatal(err)
	}
	c.Close()
	if err := <-stuck; err == nil {
		t.Error("all was written")
	}
}

// Close does not wait for a blocked write, or for the timeout of TLS's closing alert.
func TestCloseDoesNotWaitForWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := authority(t)
		server, caller := open(t, issue(t, ca, year, "127.0.0.1", Server)), open(t, issue(t, ca, year, "h", Gateway))
		here, there := net.Pipe()
		defer there.Close()
		accepted, err := server.Listen(&one{conn: here}, Gateway).Accept()
		if err != nil {
			t.Fatal(err)
		}
		stuck := make(chan error, 1)
		go func() {
			_, err := accepted.Write(make([]byte, 1<<20))
			stuck <- err
		}()
		config := caller.config(caller.current(), []Role{Server})
		config.ServerName, config.RootCAs = "127.0.0.1", caller.credentials.trusted
		if _, err := tls.Client(there, config).Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		began := time.Now()
		accepted.Close()
		if err := <-stuck; err == nil || time.Since(began) > 0 {
			t.Errorf("the write returned %v after %v", err, time.Since(began))
		}
	})
}

func TestReadSecretLimitsSize(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "key")
	for size, ok := range map[int]bool{maxSecret: true, maxSecret + 1: false} {
		if err := os.WriteFile(path, make([]byte, size), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := ReadSecret(path); (err == nil) != ok {
			t.Errorf("ReadSecret of %d bytes: %v", size, err)
		}
	}
}
