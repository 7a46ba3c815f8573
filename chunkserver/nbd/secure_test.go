package nbd

import (
	"bytes"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
)

// secured serves on TCP and requires client certificates. It returns the directories of a valid
// certificate and of one from another authority.
func secured(t *testing.T, exports Exports) (address, ann, stranger string) {
	t.Helper()
	const day = 24 * time.Hour
	var directories []string
	for range 2 {
		ca, machine, user := filepath.Join(t.TempDir(), "ca"), t.TempDir(), t.TempDir()
		if err := identity.NewAuthority(ca, 2*day); err != nil {
			t.Fatal(err)
		}
		if err := identity.Issue(ca, machine, identity.Holder{Name: "m", Roles: []identity.Role{identity.Gateway}}, []string{"127.0.0.1"}, day); err != nil {
			t.Fatal(err)
		}
		if err := identity.Issue(ca, user, identity.Holder{Name: "ann", Roles: []identity.Role{identity.User}}, nil, day); err != nil {
			t.Fatal(err)
		}
		directories = append(directories, machine, user)
	}
	id, err := identity.Open(directories[0], slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &Server{
		TLS: id.Accept(identity.User),
		ExportsOf: func(client net.Conn) Exports {
			if peer, _ := identity.PeerOf(client.(*tls.Conn).ConnectionState()); peer.Name != "ann" {
				t.Errorf("the client is %q", peer)
			}
			return exports
		},
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return l.Addr().String(), directories[1], directories[3]
}

// Nothing is listed or opened before STARTTLS.
func TestNothingBeforeTLS(t *testing.T) {
	t.Parallel()
	address, _, _ := secured(t, twoExports(t))
	begin := func() *client { return greet(t, "tcp", address, modern) }
	c := begin()
	c.want(optList, nil, repErrTLSRequired)
	c.want(optInfo, goData("disk"), repErrTLSRequired)
	c.want(optGo, goData("disk"), repErrTLSRequired)
	c.want(optStructuredReply, nil, repErrTLSRequired)
	c.want(optSetMetaContext, metaQuery("disk", baseAllocation), repErrTLSRequired)
	c.want(77777, nil, repErrTLSRequired)
	c.want(optStartTLS, []byte("x"), repErrInvalid)
	c.want(optAbort, nil, repAck)
	c.wantEnd()

	c = begin()
	c.option(optExportName, []byte("disk"))
	c.wantEnd()

	c = begin() // plaintext injected after STARTTLS must not be processed
	both := append(optionBytes(optStartTLS, nil), optionBytes(optGo, goData("disk"))...)
	c.write(both)
	c.wantEnd()

	c = begin()
	c.want(optStartTLS, nil, repAck)
	bare := tls.Client(c.conn, &tls.Config{InsecureSkipVerify: true})
	if err := bare.Handshake(); err == nil {
		if _, err = bare.Read(make([]byte, 1)); err == nil || !strings.Contains(err.Error(), "certificate required") {
			t.Errorf("a client without a certificate: %v", err)
		}
	}
}

// A user's certificate directory works unchanged with third-party clients.
func TestClientsWithCertificates(t *testing.T) {
	t.Parallel()
	path, content := image(t, 5<<20)
	disk := newMemory(int64(len(content)))
	address, ann, stranger := secured(t, newShelf(t, map[string]*memory{"disk": disk}))
	uri := func(scheme, directory string) string {
		return scheme + "://" + address + "/disk?tls-certificates=" + directory
	}
	if out := mustRun(t, "nbdinfo", uri("nbds", ann)); !strings.Contains(out, "with TLS, using structured packets") {
		t.Errorf("nbdinfo:\n%s", out)
	}
	mustRun(t, "nbdcopy", "--flush", path, uri("nbds", ann))
	if !bytes.Equal(disk.data, content) {
		t.Error("the device differs from what was copied to it")
	}
	host, port, _ := net.SplitHostPort(address)
	credentials := "tls-creds-x509,id=tls,endpoint=client,dir="
	options := "driver=nbd,export=disk,tls-creds=tls,host=" + host + ",port=" + port
	mustRun(t, "qemu-img", "info", "--object", credentials+ann, "--image-opts", options)

	if out, err := program(t, "nbdinfo", uri("nbds", stranger)); err == nil {
		t.Errorf("nbdinfo with another authority's certificate:\n%s", out)
	}
	if out, err := program(t, "nbdinfo", uri("nbd", ann)); err == nil {
		t.Errorf("nbdinfo without TLS:\n%s", out)
	}
}
