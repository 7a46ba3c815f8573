package main

import (
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// bundleOf runs doctor --bundle, and returns the text of all files in the archive.
func bundleOf(t *testing.T, args ...string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "bundle.tar.gz")
	args = append([]string{"doctor", "--bundle", path}, args...)
	if out, _ := localsnap(t, 0, args...); !strings.Contains(out, "does reveal the names of volumes") {
		t.Errorf("the command prints %q", out)
	}
	if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
		t.Fatalf("the file is %v; error: %v", info, err)
	}
	if _, text := localsnap(t, 1, args...); !strings.Contains(text, "already exists") {
		t.Errorf("a second run prints %q", text)
	}
	text, err := exec.Command("tar", "-xzOf", path).Output()
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func wantParts(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("the bundle lacks %q; it begins:\n%.4000s", part, text)
		}
	}
}

// onlyPrograms leaves on the PATH only what bundleOf and the fake journalctl need, and returns that directory.
func onlyPrograms(t *testing.T) string {
	dir := t.TempDir()
	for _, name := range []string{"tar", "gzip", "tac"} {
		path, err := exec.LookPath(name)
		if err := errors.Join(err, os.Symlink(path, filepath.Join(dir, name))); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir)
	return dir
}

func TestBundleHoldsNoSecrets(t *testing.T) {
	tier.Full(t)
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	config, programs := t.TempDir(), onlyPrograms(t)
	in := func(name string) string { return filepath.Join(config, name) }
	write := func(name, text string) { must(os.WriteFile(in(name), []byte(text), 0o600)) }
	t.Setenv("LOCALSNAP_CONFIG_DIR", config)
	t.Setenv("AWS_SESSION_TOKEN", "planted-session")
	localsnap(t, 0, "cert", "ca", "--out", in("ca"))
	localsnap(t, 0, "cert", "node", "m1", "--ca", in("ca"), "--role", "server,chunkserver,gateway", "--host", "127.0.0.1", "--out", in("tls"))
	localsnap(t, 0, "cert", "user", "root", "--admin", "--ca", in("ca"), "--out", in("admin"))
	id, err := identity.Open(in("tls"), slog.New(slog.DiscardHandler))
	must(err)
	log, err := os.Create(in("log"))
	must(err)
	t.Cleanup(func() { log.Close() })
	d := &role.Dev{Dir: t.TempDir(), APIPort: freePorts(t), Version: version, Store: smallStore, Identity: id, Log: newLog(log, slog.LevelDebug)}
	d.NBDPort = d.APIPort + 40
	launch.Ready(t, &d.Ready, d.Run)
	servers := "--servers=" + strings.Join(address.Texts(d.Present()), ",")
	admin := func(args ...string) string {
		t.Helper()
		out, _ := localsnap(t, 0, append(args, servers, "--tls", in("admin"))...)
		return strings.TrimSpace(out)
	}

	hook := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer hook.Close()
	url := strings.Replace(hook.URL, "://", "://user:planted-password@", 1) + "/hook/planted-path?auth=planted-query"
	admin("notify", "set", url)
	token := admin("token", "create", "root", "--admin", "--force")
	userToken := admin("token", "create", "ann")
	write("token", token)
	write("user-token", userToken)
	write("image", strings.Repeat("planted-data\n", 1000))
	admin("volume", "import", in("image"), "/visible", "--format=raw", "--gateway", d.Socket)
	export := admin("reservation", "create", "/visible", "--for", "planted-purpose")
	_, reserved := localsnap(t, 1, "volume", "delete", "/visible", servers, "--tls", in("admin"))
	write("node.conf", "# planted-comment\nLOCALSNAP_ARGS=--zone=rack1 --token=planted-flag\nOTHER=planted-variable\n")
	write("repositories.conf", "[s3://bucket]\nKEY=planted-key\nAWS_SECRET_ACCESS_KEY=planted-s3\n")
	api, _, err := credentials{TLS: in("admin")}.client(d.Present(), log)
	must(err)
	defer api.HTTP.CloseIdleConnections()
	must(api.LabelFile(t.Context(), client.LabelFileRequest{User: "root", File: "/visible", Label: "planted-label"}))
	failure := "a failure with " + url + " planted-path planted-key planted-s3 planted-session localsnap1.planted-join " + userToken + " " + reserved
	must(api.RecordBackupFailure(t.Context(), client.BackupFailureRequest{User: "root", Reason: strings.TrimSpace(failure)}))
	_, err = log.WriteString(failure)
	must(err, os.WriteFile(filepath.Join(programs, "journalctl"), []byte("#!/bin/sh\nexec tac "+log.Name()), 0o700))

	text := bundleOf(t, servers, "--tls", in("admin"), "--token-file", in("token"), "--data", d.Dir)
	wantParts(t, text, `"ID": "s1"`, `"Replicas": 3`, `"Why": "`, "a failure with", "volume=/visible", "query=Action=LabelFile",
		"--zone=rack1", "localsnap_info{", "goroutine profile", "kernel: ")
	if n := strings.Count(text, "FAILED"); n != 1 {
		t.Errorf("%d parts have failed, want only that of systemctl:\n%.4000s", n, text)
	}
	for _, secret := range []string{"planted", token, userToken, strings.TrimPrefix(export, "disk:"), "PRIVATE KEY"} {
		for line := range strings.Lines(text) {
			if strings.Contains(line, secret) {
				t.Errorf("the bundle reveals %s: %s", secret, line)
			}
		}
	}

	// A user who is not an administrator gets the rest.
	text = bundleOf(t, servers, "--tls", in("ca"), "--token-file", in("user-token"), "--data", t.TempDir())
	wantParts(t, text, "FAILED: ListServers", "FAILED: no role was found", `"Replicas": 3`, "kernel: ")

	// Such a user's lack of rights is no fault of the cluster, but a wrong token is a problem.
	t.Setenv("LOCALSNAP_CONFIG_DIR", t.TempDir())
	asUser := []string{"doctor", servers, "--tls", in("ca"), "--token-file", in("user-token"), "--data", t.TempDir()}
	text, _ = localsnap(t, 0, asUser...)
	wantParts(t, text, "ann may not check its health", "nothing is wrong on this machine")
	write("user-token", strings.Repeat("0", len(userToken)))
	localsnap(t, 1, asUser...)
}

func TestBundleOfDeadCluster(t *testing.T) {
	tier.Full(t)
	onlyPrograms(t)
	t.Setenv("LOCALSNAP_CONFIG_DIR", filepath.Join(t.TempDir(), "none"))
	dead := []string{"--servers", address.Loopback(freePorts(t)).String(), "--data", stoppedStore(t), "--timeout", "1s"}
	wantParts(t, bundleOf(t, dead...), "FAILED: ListServers", "connection refused", "is not running", "cannot run journalctl", "kernel: ")
	wantParts(t, bundleOf(t, append(dead, "--token-file", filepath.Join(t.TempDir(), "none"))...), "FAILED: --token-file", "kernel: ")
}
