package identity

import (
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func writeRevoked(t *testing.T, dir, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(dir, revokedFile), []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// Other tools issue serial numbers of any length.
func TestRevokedSpellings(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		text, serials string
		faults        int
	}{
		{"serial=0A1B2C\n", "a1b2c", 0},
		{"        Serial Number:\n            0a:1b:2c\n", "a1b2c", 0},
		{"        Serial Number: 4096 (0x1000)\n", "1000", 0},
		{"    Serial Number: 0A1B2C\n", "a1b2c", 0},
		{"0xA1B2C # ann\r\n", "a1b2c", 1},
		{"# lost\ra1\rb2\r", "a1 b2", 2},
		{"serial=\na1 b2\nsubject=CN=ann\nserial=c3", "c3", 3},
	} {
		dir := t.TempDir()
		writeRevoked(t, dir, c.text)
		list, err := readRevoked(dir, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(slices.Sorted(maps.Keys(list.lines)), " "); got != c.serials || len(list.faults) != c.faults {
			t.Errorf("%q revokes %q with the faults %q; want %q with %d", c.text, got, list.faults, c.serials, c.faults)
		}
	}
}

func TestEachLineRevokesOrIsReported(t *testing.T) {
	t.Parallel()
	ca := authority(t)
	server := open(t, issue(t, ca, year, "h", Server))
	cert, other := open(t, issue(t, ca, year, "h", Gateway)).Certificate(), open(t, issue(t, ca, year, "h", Gateway)).Certificate()
	serial, fingerprint := cert.SerialNumber.Text(16), sha256.Sum256(cert.Raw)
	spaced := fmt.Sprintf("% X", cert.SerialNumber.Bytes())

	for line, revokes := range map[string]bool{
		"client-cert.pem  user ann  -  2028-01-05 (expired)  " + serial: true,
		"server-cert.pem  issuer 4a1b2c3d  -  2037-01-05  " + serial:    true,

		serial + " ann":                                                                       true,
		"ada: " + serial + ", 2027-01-05":                                                     true,
		`  "Serial": "` + serial + `",`:                                                       true,
		"\ufeff- " + serial + "\u00a0// lost":                                                 true,
		server.Certificate().SerialNumber.Text(16) + "," + serial:                             true,
		server.Certificate().SerialNumber.Text(16) + serial:                                   true,
		strings.ReplaceAll(spaced, " ", ":") + " ann":                                         true,
		"sha256 Fingerprint=" + strings.ReplaceAll(fmt.Sprintf("% X", fingerprint), " ", ":"): true,

		"ada":                      false,
		spaced:                     false,
		serial[:31]:                false,
		serial[2:] + " ann":        false,
		cert.SerialNumber.Text(10): false,
		"ann # " + serial:          false,
		"ca-cert.pem  authority 4a1b2c3d  -  2037-01-05  " + server.loaded().authorities[0].SerialNumber.Text(16): false,
	} {
		writeRevoked(t, server.dir, fmt.Sprintf("# lost\n%s\n%x\n", line, other.SerialNumber))
		list, troubles := server.revocations(), server.Troubles()

		reported := len(troubles) == 1 && strings.Contains(troubles[0], "line 2 of the file revoked")
		if list.has(cert) != revokes || reported == revokes || !list.has(other) {
			t.Errorf("%q: revokes %t, want %t; the next line revokes %t; troubles %q", line, list.has(cert), revokes, list.has(other), troubles)
		}
	}
}

// The whole output of cert show for one machine must not revoke all machines.
func TestPastedIssuerIsOnlyReported(t *testing.T) {
	t.Parallel()
	dir, machine, issuer := t.TempDir(), strings.Repeat("4", serialDigits), strings.Repeat("5", serialDigits)
	writeRevoked(t, dir, "server-cert.pem  gateway m  10.0.0.1  2027-02-05  "+machine+"\nserver-cert.pem  issuer 55555555  -  2037-01-05  "+issuer)

	list, err := readRevoked(dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	if list.lines[machine] == "" || list.lines[issuer] != "" || len(list.faults) != 1 {
		t.Errorf("revokes %v with the faults %q", list.lines, list.faults)
	}
}

func TestRevocationClosesOpenConnections(t *testing.T) {
	t.Parallel()
	for _, revoking := range []Role{Server, Gateway} {
		ca := authority(t)
		server, caller := open(t, issue(t, ca, year, "127.0.0.1", Server)), open(t, issue(t, ca, year, "h", Gateway))
		c, err := caller.Dialer(Server)(t.Context(), echo(t, server, Gateway))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		works := func() bool {
			_, _ = c.Write([]byte("x")) // the read fails too
			_, err := io.ReadFull(c, make([]byte, 1))
			return err == nil
		}

		judge, peer := server, caller
		if revoking == Gateway {
			judge, peer = caller, server
		}
		before := works()
		judge.endRevokedSessions()
		if !before || !works() {
			t.Fatalf("the %s has closed the connection of a valid peer", revoking)
		}

		writeRevoked(t, judge.dir, KeyID(peer.Certificate()))
		judge.endRevokedSessions()
		if works() {
			t.Errorf("the %s has left the connection of a revoked peer open", revoking)
		}
		c.Close()
		if len(caller.sessions) != 0 {
			t.Error("a closed connection is still watched")
		}
	}
}
