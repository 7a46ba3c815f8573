package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/setup"
)

func TestJoinedMachineFindsItsCluster(t *testing.T) {
	t.Parallel()
	const (
		gateway = "LOCALSNAP_NODE=--id=app --address=10.0.0.9 --role=gateway --tls=/tls --servers=10.0.0.1:5555,10.0.0.2:5555\n"
		server  = "LOCALSNAP_NODE=--id=m3 --address=10.0.0.3 --role=server --tls=/tls --servers=10.0.0.1:5555\n"
	)
	for name, c := range map[string]struct {
		files   map[string]string
		flagTLS string

		servers, tls, refusal string
	}{
		"not a node":          {files: map[string]string{"node.conf": "LOCALSNAP_NODE=\n"}, refusal: "no server could be reached"},
		"without certificate": {files: map[string]string{"node.conf": gateway}, refusal: "localsnap cert user"},
		"with a certificate":  {files: map[string]string{"node.conf": gateway, "user/key": ""}, servers: "10.0.0.1:5555 10.0.0.2:5555", tls: "user"},
		"servers replaced": {
			files:   map[string]string{"node.conf": gateway, "user/key": "", "node/servers": "10.0.0.4:5555\n10.0.0.2:5555\n"},
			servers: "10.0.0.4:5555 10.0.0.2:5555 10.0.0.1:5555", tls: "user",
		},
		"own server down":   {files: map[string]string{"node.conf": server, "user/key": ""}, refusal: "systemctl status localsnap-node"},
		"own server, --tls": {files: map[string]string{"node.conf": server}, flagTLS: "admin", servers: "10.0.0.1:5555", tls: "admin"},
		"without TLS":       {files: map[string]string{"node.conf": "LOCALSNAP_ARGS=--address 127.0.0.2 --role gateway --servers 127.0.0.1:7777\n"}, servers: "127.0.0.1:7777", tls: "."},
	} {
		dir := t.TempDir()
		for file, text := range c.files {
			path := filepath.Join(dir, file)
			if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		a := access{noServer: errUnreachable, credentials: credentials{TLS: c.flagTLS}}
		a.useJoined(setup.Dirs{ConfigDir: dir, DataDir: dir})
		if c.refusal != "" {
			if a.noServer == nil || !strings.Contains(a.noServer.Error(), c.refusal) {
				t.Errorf("%s: got %v, want a refusal with %q", name, a.noServer, c.refusal)
			}
			continue
		}
		servers := strings.Join(address.Texts(a.Servers), " ")
		if a.noServer != nil || servers != c.servers || filepath.Base(a.TLS) != c.tls {
			t.Errorf("%s: got servers %q, certificate %q, %v; want %q and %q", name, servers, a.TLS, a.noServer, c.servers, c.tls)
		}
	}
}
