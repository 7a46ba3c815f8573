package integration

import (
	"encoding/json"
	"encoding/pem"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/launch"
)

var versitygw = flag.String("versitygw", "", "program of a real S3 server, which make test-s3 builds")

// startS3 serves the bucket "bucket" from a directory, over HTTPS with a private CA. It returns the bucket's
// directory, and the commands that set a client's variables.
func startS3(t *testing.T) (bucket, env string) {
	dir := t.TempDir()
	bucket, attributes, ca := filepath.Join(dir, "s3", "bucket"), filepath.Join(dir, "attributes"), filepath.Join(dir, "ca.pem")
	port, err := launch.FreePorts()
	for _, d := range []string{bucket, attributes} {
		if err == nil {
			err = os.MkdirAll(d, 0o700)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(*versitygw, "--port", loopback(port), "posix", "--sidecar", attributes, filepath.Dir(bucket))
	cmd.Env = append(os.Environ(), "ROOT_ACCESS_KEY=key", "ROOT_SECRET_KEY=secret")
	server, err := launch.Start(cmd, filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Kill() })
	polltest.Await(t, "the S3 server to listen", func() bool {
		conn, err := net.Dial("tcp", loopback(port))
		return err == nil && conn.Close() == nil
	})
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: loopback(port)})
	proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	front := httptest.NewTLSServer(proxy)
	t.Cleanup(front.Close)
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	return bucket, fmt.Sprintf("export AWS_ENDPOINT_URL=%s SSL_CERT_FILE=%s AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=secret AWS_REGION=us-east-1\n", front.URL, ca)
}

// nodeSite is the cluster of the install page: three nodes with TLS, each with a runner.
type nodeSite struct {
	manual
	machines *pretended
	first    string // the host on which shell runs
}

var nodeHosts = []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}

// hostOf returns the host of the node m1, m2 or m3.
func hostOf(node string) string { return "10.0.0." + strings.TrimPrefix(node, "m") }

func newNodeSite(t *testing.T) *nodeSite {
	machines := newPretended(t)
	s := &nodeSite{manual{t, machines}, machines, nodeHosts[0]}
	s.install(testContext(t, 5*time.Minute))
	s.await(testContext(t, time.Minute), s.first, "localsnap volume delete /disk") // the install page creates it on every site
	for _, host := range nodeHosts {
		s.startRunner(host)
	}
	return s
}

// startRunner runs the command of the runner's unit, without the S3 variables.
func (s *nodeSite) startRunner(host string) {
	s.on(s.t.Context(), host, `mkdir -p "$PWD-runner"
		eval "LOCALSNAP_DISKS=disks $(sed -n 's|=/v|=v|; s|=/r|=r|; s|^ExecStart=/usr/bin/||p' "$DEPLOY/systemd/localsnap-runner.service") </dev/null >>$PWD-runner/log 2>&1 &"
		echo $! >run/localsnap-runner.pid`)
}

func (s *nodeSite) end(host string, units ...string) {
	s.t.Helper()
	for _, unit := range units {
		if err := s.kill(host, unit); err != nil {
			s.t.Fatalf("kill the %s of %s: %v; the log of its runner:\n%s", unit, host, err, Tail(s.machines.machine(host)+"-runner/log"))
		}
		s.on(s.t.Context(), host, "rm run/localsnap-"+unit+".pid")
	}
}

func (s *nodeSite) fail() {
	for _, host := range nodeHosts {
		s.end(host, "runner", "node")
	}
}

func (s *nodeSite) boot() {
	for _, host := range nodeHosts {
		s.on(s.t.Context(), host, "systemctl start localsnap-node >/dev/null 2>&1 &")
		s.startRunner(host)
	}
	s.awaitHealth()
}

func (s *nodeSite) awaitHealth() {
	s.await(testContext(s.t, 3*time.Minute), yours, commander+"localsnap cluster status | grep 'One more server may fail'; localsnap pool list | grep healthy")
}

func (s *nodeSite) shell(script string) (string, error) {
	err := s.run(testContext(s.t, 5*time.Minute), s.first, `set -eu; exec >output 2>&1
		export GATEWAY=$PWD/run'/'localsnap-gateway/nbd.sock LOCALSNAP_DISKS=disks
		export LOCALSNAP_GATEWAY=$GATEWAY
		`+script)
	out, _ := os.ReadFile(filepath.Join(s.machines.machine(s.first), "output"))
	return string(out), err
}

// leader returns the host of the metadata leader.
func (s *nodeSite) leader(m *siteManual) string {
	var reply client.ServersReply
	if err := json.Unmarshal([]byte(m.on(siteA, "localsnap cluster status --json")), &reply); err != nil {
		s.t.Fatal(err)
	}
	for _, server := range reply.Servers {
		if server.Role == client.ServerLeader {
			return hostOf(server.ID)
		}
	}
	s.t.Fatal("no server leads")
	return ""
}

// avoid makes shell use another host than the given one.
func (s *nodeSite) avoid(host string) {
	s.first = nodeHosts[0]
	if host == s.first {
		s.first = nodeHosts[1]
	}
}

// disturb kills the runner and the leader during a run, and then replaces the machine that finished it.
func (s *nodeSite) disturb(m *siteManual) {
	ctx := testContext(s.t, 10*time.Minute)
	image := filepath.Join(s.t.TempDir(), "image")
	m.await(siteA, "localsnap backup job list nightly", `Runners +m1, m2, m3`)
	m.on(siteA, fmt.Sprintf("head -c 64M /dev/urandom >%s; truncate -s 1G %[1]s; localsnap volume create /big 1G\n"+
		`nbdcopy --flush %[1]s "nbd+unix:////big?socket=$GATEWAY"`, image))
	killed, leader := m.startSlowly(siteA, "nightly", "4M"), s.leader(m)
	s.avoid(leader)
	m.timed("a run resumes and ends after its runner and the leader are killed", func() {
		s.end(hostOf(killed.Runner), "runner")
		s.end(leader, "node")
		m.await(siteA, "localsnap backup job list nightly", fmt.Sprintf(`\n%d +backup +(succeeded|failed)`, killed.Number))
	})
	last := m.job(siteA, "nightly").Last
	if last.State != client.RunSucceeded || last.Attempts < 2 || last.Runner == killed.Runner {
		s.t.Fatalf("the run that began on %s ended as %+v", killed.Runner, last)
	}
	m.on(siteA, fmt.Sprintf("localsnap backup restore s3://bucket/localsnap /big --key backup.key --to-file %s.restored; cmp %[1]s %[1]s.restored", image))
	s.on(ctx, leader, "systemctl start localsnap-node")
	s.startRunner(hostOf(killed.Runner))
	s.awaitHealth()

	lost := hostOf(last.Runner)
	s.avoid(lost)
	s.end(lost, "runner", "node")
	s.on(ctx, lost, "rm -r /var/lib/localsnap /etc/localsnap/*")
	beginSmall(s.t, filepath.Join(s.machines.machine(lost), "var/lib/localsnap/chunkserver"))
	m.timed("a scheduled run, due within a minute, ends without the machine that ran last", func() {
		m.on(siteA, "localsnap backup job set nightly --every 1min")
		m.await(siteA, "localsnap backup job list nightly", fmt.Sprintf(`\n%d +backup +succeeded`, killed.Number+1))
	})
	m.on(siteA, "localsnap backup job set nightly --every 1d")
	m.timed("the machine is replaced, and its runner serves the job", func() {
		s.await(ctx, yours, commander+fmt.Sprintf("localsnap node token %s --replace --address %s | ssh root@%[2]s localsnap node join", last.Runner, lost))
		s.startRunner(lost)
		m.await(siteA, "localsnap backup job list nightly", `Unable +`+last.Runner+`: the repository is not on its list`)
		m.on(siteA, "scp -p /etc/localsnap/repositories.conf root@"+lost+":/etc/localsnap/")
		m.await(siteA, "localsnap backup job list nightly", `Runners +m1, m2, m3`)
	})
	s.awaitHealth()

	for _, host := range nodeHosts {
		s.end(host, "runner")
	}
	m.timed("a run without runners reaches doctor and the events", func() {
		m.on(siteA, "localsnap backup job run nightly --no-wait")
		m.await(siteA, "localsnap events", `problem +yes +1 +backup job nightly has missed a run`)
		m.await(siteA, "localsnap doctor", `PROBLEM +backup job nightly has missed a run`)
	})
	s.startRunner(lost)
	m.await(siteA, "localsnap backup job list nightly", `State +ok`)
	for _, host := range nodeHosts {
		if host != lost {
			s.startRunner(host)
		}
	}
	s.first = nodeHosts[0]
}

// TestSiteDrill follows docs/protect/lost-cluster.md and standby-site.md with three nodes per site, TLS and S3. It logs the times of the steps.
func TestSiteDrill(t *testing.T) {
	if *versitygw == "" {
		t.Skip("make test-s3 runs this")
	}
	needTools(t)
	m := newSiteManual(t)
	bucket, env := startS3(t)
	m.env, m.repository, m.newSite = env, "s3://bucket/localsnap", func() backupSite { return newNodeSite(t) }
	m.duplicate = func() string {
		if err := os.CopyFS(filepath.Join(bucket, "copy"), os.DirFS(filepath.Join(bucket, "localsnap"))); err != nil {
			t.Fatal(err)
		}
		return "s3://bucket/copy"
	}
	m.follow(func() { m.sites[siteA].(*nodeSite).disturb(m) })
}
