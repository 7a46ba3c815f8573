package integration

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/deploy"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

const balancerPage = "install/balancer.md"

// TestBalancerManual follows the manual from a cluster with TLS to a balancer with a plain port. The API's examples
// run unchanged at that port. A client that never retries then outlasts a join, a new certificate and a dead server.
func TestBalancerManual(t *testing.T) {
	tier.Long(t)
	if *withMachines {
		t.Skip("starts four pretended machines")
	}
	need(t, "haproxy", "curl", "pgrep")
	t.Parallel()
	ctx, site := testContext(t, 4*time.Minute), newPretended(t)
	m := &manual{t, site}
	m.install(ctx)

	m.do(ctx, balancerPage, "Add a load balancer")
	m.await(ctx, yours, "curl -fsS --cacert admin/ca-cert.pem https://10.0.0.10:5555/readyz")
	m.on(ctx, "10.0.0.10", `grep -E 'LOCALSNAP_CLUSTER [0-9a-f-]{36}$' /etc/haproxy/cluster.cfg
		if grep -E '^Uid:\s0\s' "/proc/$(pgrep -n -P "$(cat /run/haproxy.pid)")/status"; then exit 1; fi
		if curl -s http://10.0.0.10:5556; then exit 1; fi`)

	m.do(ctx, balancerPage, "Curve's own clients")
	checkCurveExamples(ctx, m)

	stop := startCurveClient(ctx, t, site)
	m.on(ctx, yours, commander+"localsnap node token m4 --address 10.0.0.4 --role server | ssh root@10.0.0.4 localsnap node join")
	m.await(ctx, yours, commander+"test $(localsnap cluster status | grep -cE '(leader|voter) +healthy') = 4")
	m.do(ctx, balancerPage, "After a join or a leave")
	m.on(ctx, yours, commander+"localsnap cluster transfer --to m4") // HAProxy prefers the leader
	m.await(ctx, "10.0.0.10", "grep ' servers/s4 .* 200 ' log")
	m.on(ctx, yours, commander+"localsnap cluster transfer --to m1") // the node that dies below

	m.do(ctx, balancerPage, "Renew the certificate")
	m.await(ctx, yours, `curl -sS -o /dev/null -w '%{certs}' --cacert admin/ca-cert.pem https://10.0.0.10:5555/readyz >shown
		test -z "$(grep -vxFf shown api/server-cert.pem)"`)

	if err := site.kill("10.0.0.1", "node"); err != nil {
		t.Fatal(err)
	}
	m.await(ctx, "10.0.0.10", "grep 'servers/s1 is DOWN' log")
	stop()
	m.on(ctx, "10.0.0.10", `if grep -F "$(cut -d' ' -f2 /etc/haproxy/curve-tokens)" ../*/log; then exit 1; fi`)

	// A deleted line takes effect with a reload.
	m.on(ctx, "10.0.0.10", "sed -i '/ setenv LOCALSNAP_CURVE_/d' /etc/haproxy/cluster.cfg; systemctl reload haproxy")
	m.await(ctx, "10.0.0.10", "if curl -s http://10.0.0.10:5556; then exit 1; fi")
}

// A reload keeps each variable, unless the manual's cluster.cfg sets or unsets it.
func TestManualResetsEachVariableOfHAProxy(t *testing.T) {
	t.Parallel()
	script := examples(t, balancerPage, "Add a load balancer")[1].Script
	variable := regexp.MustCompile(`LOCALSNAP_[A-Z_0-9]+`)
	reset := append(variable.FindAllString(script, -1), "LOCALSNAP_CHECK_BIND") // only a node's own balancer has that one

	for _, name := range variable.FindAllString(string(deploy.HAProxy), -1) {
		if !slices.Contains(reset, name) {
			t.Fatalf("the manual neither sets nor unsets %s", name)
		}
	}
}

// checkCurveExamples runs the examples in the Curve form from the listed address. Only their server's address differs.
func checkCurveExamples(ctx context.Context, m *manual) {
	m.t.Helper()
	script := `curl() { command curl -sS --interface 10.0.0.20 "$@" | tee -a replies; }` + "\n"
	for _, e := range append(examples(m.t, "../README.md", "Try it"), examples(m.t, "api/snapshots.md", "Clients of version 0.0.6")...) {
		script += strings.ReplaceAll(e.Script, "127.0.0.1:5555", "10.0.0.10:5556")
	}
	m.on(ctx, yours, script+`
		if grep -v -e '"Code":"0"' -e '"Code":"-8"' replies; then exit 1; fi
		curl "${CURVE/ann/bob}&Action=CreateFile&File=/bobs&Size=1" | grep '"Code":"-7"'
		curl "$CURVE&Action=ListTokens" | grep '"Code":"-7".*plain port'`)
}

// startCurveClient sends changes to the plain port until stop is called. It never retries, and each change must succeed.
func startCurveClient(ctx context.Context, t *testing.T, site *pretended) (stop func()) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(site.network + "20")}}
	transport := &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true} // Go repeats a GET on a reused connection
	url := "http://" + site.network + "10:5556/SnapshotCloneService?Version=1.5&User=ann&Action=CreateDir&File=/d"

	running, cancel := context.WithCancel(ctx)
	var sender sync.WaitGroup
	sender.Go(func() {
		for i := 0; running.Err() == nil; i++ {
			response, err := (&http.Client{Transport: transport, Timeout: time.Minute}).Get(fmt.Sprint(url, i))
			if err != nil || response.StatusCode != http.StatusOK {
				t.Errorf("request %d at the plain port: %+v, %v", i, response, err)
				return
			}
			response.Body.Close()
			time.Sleep(pollInterval)
		}
	})

	stop = func() { cancel(); sender.Wait() }
	t.Cleanup(stop)
	return stop
}

// The plain port adds a token only for a listed address, and only for the whole path of the Curve form.
func TestHAProxyGuardsThePlainPort(t *testing.T) {
	t.Parallel()
	const token, curve = "0123456789abcdef", "/SnapshotCloneService"
	tokens := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(tokens, []byte("127.0.0.20 "+token+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}

	var log copyLog
	front := fakeServers{
		serve: func(w http.ResponseWriter, r *http.Request) {
			log.dropFirst(w, r)
			w.Header()["Received"] = r.Header["Authorization"]
			w.Header()["Mark"] = r.Header["Localsnap-Plain-Port"]
		},
		adjust: func(s *balancer.Setup) {
			s.Variables = map[string]string{
				"LOCALSNAP_CURVE_BIND": loopback(port), "LOCALSNAP_CURVE_TOKENS": tokens, "LOCALSNAP_CURVE_HOSTS": "a.example.com b.example.com",
				"LOCALSNAP_VIRTUAL_IP": "127.0.0.50", "LOCALSNAP_OWN_IP": "127.0.0.20",
			}
		},
	}.startBehind(t, balancer.HAProxy)
	send := func(from, to string, request rawRequest) (response *http.Response, copies int) {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
		conn, err := dialer.DialContext(front.ctx, "tcp", to)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		fmt.Fprint(conn, request.text())
		return front.receive(conn), len(log.take())
	}

	for _, target := range []string{curve, curve + "?File=/../v", "/" + curve + "//?Action=ListFile", "http://localhost" + curve + "?Action=ListFile"} {
		response, copies := send("127.0.0.20", loopback(port), rawRequest{line: "GET " + target, header: "Authorization: Bearer own\r\n"})
		if received := strings.Join(response.Header["Received"], ","); received != "Bearer "+token || copies != 2 {
			t.Errorf("%s: %s after %d copies, with the credentials %q", target, response.Status, copies, received)
		}
		if response.Header.Get("Mark") == "" {
			t.Errorf("%s lacks the mark of the plain port", target)
		}
	}

	for _, target := range []string{
		"/", "/api/ListFile", "/data/nbd", "/data" + curve, curve + "x", curve + "/ListFile", "/api/ListFile?" + curve,
		curve + "/..", curve + "/../api/ListFile", curve + "/%2e%2e/data/nbd", curve + "%2f..%2fmetrics", curve + "#/../metrics",
		"/api/.." + curve, "http://localhost?" + curve,
	} {
		request := rawRequest{line: "GET " + target}
		response, copies := send("127.0.0.20", loopback(port), request)
		if copies > 0 {
			t.Errorf("%s has reached a server", target)
		}
		if malformed := response.StatusCode == http.StatusBadRequest; !malformed {
			checkRefusal(t, request, response, client.InvalidUser)
		}
	}

	for host, accepted := range map[string]bool{
		"10.0.0.50": true, "10.0.0.50:5556": true, "[fd00::50]:5556": true, "disks:5556": true, "a.example.com": true, "B.example.com.:5556": true,
		"other.example:5556": false, "a.example.com.other.example": false, "10.0.0.50.other.example": false, "example.com": false,
	} {
		request := rawRequest{line: "GET " + curve, host: host}
		response, copies := send("127.0.0.20", loopback(port), request)
		if accepted != (copies > 0) {
			t.Errorf("Host %s: %s after %d copies", host, response.Status, copies)
		}
		if !accepted {
			checkRefusal(t, request, response, client.InvalidUser)
		}
	}

	if response, _ := send("127.0.0.50", loopback(port), rawRequest{line: "GET " + curve}); response.Header.Get("Received") != "Bearer "+token {
		t.Errorf("a client on the holder of the virtual address gets %s", response.Status)
	}

	claim := rawRequest{line: "GET " + curve, header: "X-Forwarded-For: 127.0.0.20\r\nAuthorization: Bearer own\r\n"}
	response, _ := send("127.0.0.21", loopback(port), claim)
	checkRefusal(t, claim, response, client.InvalidUser)

	if response, _ := send("127.0.0.20", front.address, rawRequest{line: "GET " + curve}); response.Header.Get("Received")+response.Header.Get("Mark") != "" {
		t.Error("the main port has added the token or the mark")
	}
	if logged, err := os.ReadFile(front.log); err != nil || strings.Contains(string(logged), token) {
		t.Errorf("the log has the token: %s, %v", logged, err)
	}
}
