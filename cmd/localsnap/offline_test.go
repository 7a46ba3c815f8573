package main

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// offlineCommands need no cluster. They run in this order, in a directory that has a repository with a backup of /v,
// and the metadata backup "metadata".
var offlineCommands = []string{
	"cluster restore metadata --dry-run",
	"cluster restore metadata --data restored --id s1 --server s1=127.0.0.1:1",
	"cluster restore restored --data survivor --id s1 --server s1=127.0.0.1:1",
	"backup list repository",
	"backup verify repository",
	"backup restore repository /v --to-file image.qcow2",
	"backup prune repository --expire-deleted 1d",
	"backup metadata repository",
	"backup upgrade repository",
	"backup delete repository /v@latest",
	"backup key key",
	"cert ca --out ca",
	"cert user ann --ca ca --out ann",
	"cert node m1 --ca ca --role gateway --host 127.0.0.1 --out m1",
	"cert issuer --ca ca",
	"cert show ann",
	"store inspect $DRIVE",
	"store verify $DRIVE",
	"attached",
	"help volume create",
	"completion bash",
	"version",
}

// After the loss of a cluster, its operator still has its address and a token, or a saved login.
func TestCommandsThatNeedNoCluster(t *testing.T) {
	tier.Full(t)
	var requests atomic.Int64
	lost := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		requests.Add(1)
		panic(http.ErrAbortHandler)
	}))
	defer lost.Close()

	remains, drive := t.TempDir(), t.TempDir()
	t.Run("lose a cluster", func(t *testing.T) { loseCluster(t, remains, drive) })

	for name, setUp := range map[string]func(t *testing.T){
		"token": func(t *testing.T) {
			t.Setenv("LOCALSNAP_SERVERS", lost.URL)
			take := takeTokenVariable // it reads the environment only once
			t.Cleanup(func() { takeTokenVariable = take })
			takeTokenVariable = func() string { return "secret" }
		},
		"token file": func(t *testing.T) {
			t.Setenv("LOCALSNAP_SERVERS", lost.URL)
			t.Setenv(tokenFileVariable, "token")
			mustSucceed(t, os.WriteFile("token", []byte("secret"), 0o600))
		},
		"saved login": func(t *testing.T) {
			path, err := client.LoginPath()
			mustSucceed(t, err)
			mustSucceed(t, login.Save(client.Invitation{Servers: []string{lost.URL}, Token: "secret"}, path, func(login.Saved) error { return nil }))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			mustSucceed(t, os.CopyFS(".", os.DirFS(remains)))
			for _, variable := range []string{"XDG_CONFIG_HOME", "LOCALSNAP_CONFIG_DIR", "LOCALSNAP_DATA_DIR", "LOCALSNAP_DISKS"} {
				t.Setenv(variable, t.TempDir())
			}
			setUp(t)

			for _, line := range offlineCommands {
				var output strings.Builder
				code := execute(t.Context(), strings.Fields(strings.ReplaceAll(line, "$DRIVE", drive)), &output, &output)
				if asked := requests.Swap(0); code != 0 || asked > 0 {
					t.Fatalf("%s: exit code %d after %d requests:\n%s", line, code, asked, &output)
				}
			}
		})
	}
}

// loseCluster runs a cluster with one drive at drive. It stores a repository and a metadata backup in dir, and stops.
func loseCluster(t *testing.T, dir, drive string) {
	port := freePorts(t)
	servers := []address.Server{{HostPort: address.Loopback(port)}}
	launch.Run(t, (&role.Server{ID: "s1", Members: []address.Member{{ID: "s1", At: servers[0]}}, Dir: t.TempDir()}).Run)
	for i, dir := range []string{drive, t.TempDir(), t.TempDir()} {
		launch.Run(t, (&role.Chunkserver{Dir: dir, Listen: address.Loopback(port + 30 + i), Servers: servers, Store: smallStore}).Run)
	}

	o := &administrator{t: t, ctx: t.Context(), flags: []string{"--user=root", "--servers=" + servers[0].String()}}
	repository := filepath.Join(dir, "repository")
	mustSucceed(t, os.Mkdir(repository, 0o700))
	o.run("copyset", "list", "--wait")
	o.run("volume", "create", "/v", "1G")
	o.run("backup", "create", "--all", repository, "--init", "--gateway="+filepath.Join(dir, "none")) // an empty volume needs none
	o.run("cluster", "backup", filepath.Join(dir, "metadata"))
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
