package integration

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// checkRefusal checks that a balancer's own response is the API's error with that code, and closes it.
func checkRefusal(t *testing.T, request fmt.Stringer, response *http.Response, code client.Code) {
	t.Helper()
	defer response.Body.Close()
	var reply client.Reply
	err := json.NewDecoder(response.Body).Decode(&reply)
	if err != nil || reply.Code != code || reply.Message != code.Message() || reply.RequestID == "" || reply.Detail == "" {
		t.Errorf("%v: %s: %+v, %v", request, response.Status, reply, err)
	}
	if response.StatusCode < http.StatusBadRequest {
		t.Errorf("%v: the status is %s", request, response.Status)
	}
}

// Each health check and each request names the cluster, so that a server of another one can refuse it.
func TestBalancerNamesItsCluster(t *testing.T) {
	const header, cluster = "Localsnap-Cluster", "26ffe85b-55e8-46c4-8823-0104fcf9b362"
	checks := map[balancer.Kind][]string{balancer.HAProxy: {"/healthz", "/readyz"}, balancer.Caddy: {"/readyz"}}

	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		for _, configured := range []string{cluster, ""} {
			var checked sync.Map
			front := fakeServers{
				adjust: func(s *balancer.Setup) { s.Cluster = configured },
				serve:  func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Get(header)) },
				health: func(_ http.ResponseWriter, r *http.Request) { checked.Store(r.URL.Path, r.Header.Get(header)) },
			}.startBehind(t, kind)

			for sent, want := range map[string]string{"": configured, header + ": own\r\n": "own"} {
				got, err := io.ReadAll(front.send(rawRequest{line: "GET /", header: sent}).Body)
				if string(got) != want {
					t.Errorf("a request with %q names the cluster %q, want %q: %v", sent, got, want, err)
				}
			}
			for _, path := range checks[kind] {
				err := wait(front.ctx, fmt.Sprintf("a check of %s for the cluster %q", path, configured), func() (bool, error) {
					named, _ := checked.Load(path)
					return named == configured, nil
				})
				if err != nil {
					t.Error(err)
				}
			}
		}
	})
}

// In a container, HAProxy cannot see that its client has connected over loopback. It must still prevent DNS rebinding.
func TestHAProxyRejectsDomainNamesInAContainer(t *testing.T) {
	t.Parallel()
	front := fakeServers{adjust: func(s *balancer.Setup) {
		s.Variables = map[string]string{"LOCALSNAP_LOOPBACK": "true"}
	}}.startBehind(t, balancer.HAProxy)

	for host, accepted := range map[string]bool{
		"localhost:5555": true, "127.0.0.1:5555": true, "[::1]:5555": true, "balancer": true,
		"page.example.test:5555": false, "127.0.0.1.example.test": false, "localhost.": false, "localhost,a.test": false,
	} {
		request := rawRequest{line: "GET /SnapshotCloneService?Action=DeleteFile"}
		conn := front.dial()
		fmt.Fprint(conn, strings.Replace(request.text(), "localhost", host, 1))
		response := front.receive(conn)

		if (response.StatusCode == http.StatusOK) != accepted {
			t.Errorf("Host %s: %s", host, response.Status)
		} else if !accepted && response.StatusCode != http.StatusBadRequest { // HAProxy 3 calls a comma malformed
			checkRefusal(t, request, response, client.InvalidUser)
		}
	}
}

// nginx and Caddy store a body before they send it, so they limit its size.
func TestBalancerRefusesAHugeBody(t *testing.T) {
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		if kind == balancer.HAProxy || !kind.RepeatsBodies(t) {
			t.Skip("leaves that to the servers")
		}
		request := rawRequest{line: "POST /api/Clone", body: strings.Repeat("v", 1<<20+1)}
		checkRefusal(t, request, fakeServers{}.startBehind(t, kind).send(request), client.BadRequest)
	})
}

// A body that breaks off must not look complete to a server: File=/volume would become File=/vol.
func TestBalancerCompletesNoBrokenBody(t *testing.T) {
	const head = "POST /api/DeleteFile HTTP/1.1\r\nHost: localhost\r\n"
	eachBalancer(t, func(t *testing.T, kind balancer.Kind) {
		for _, broken := range []string{
			head + "Content-Length: 12\r\n\r\nFile=/vol",
			head + "Transfer-Encoding: chunked\r\n\r\n9\r\nFile=/vol\r\n",
			head + "Transfer-Encoding: chunked\r\n\r\n9\r\nFile=/vol\r\nno size\r\n",
		} {
			front := fakeServers{serve: func(_ http.ResponseWriter, r *http.Request) {
				if body, err := io.ReadAll(r.Body); err == nil {
					t.Errorf("%q has become the complete body %q", broken, body)
				}
			}}.startBehind(t, kind)

			conn := front.dial()
			fmt.Fprint(conn, broken)
			if !strings.HasSuffix(broken, "no size\r\n") {
				_ = conn.CloseWrite() // the balancer may have closed already
			}
			_, _ = conn.Read(make([]byte, 1)) // any reply or close ends the request
		}
	})
}

func TestHAProxyNamesAMissingVariable(t *testing.T) {
	need(t, "haproxy")
	t.Parallel()
	const bind, server = "LOCALSNAP_BIND=127.0.0.1:5555", "LOCALSNAP_SERVER_1=127.0.0.1:5556"

	for want, variables := range map[string][]string{
		"LOCALSNAP_BIND is not set":     {server},
		"LOCALSNAP_SERVER_1 is not set": {bind},
		// With TLS to the servers but none to the clients, HAProxy would receive tokens in plain text.
		"LOCALSNAP_CA is set without LOCALSNAP_CERTIFICATE":          {bind, server, "LOCALSNAP_CA=ca-cert.pem"},
		"LOCALSNAP_CURVE_BIND is set without LOCALSNAP_CURVE_TOKENS": {bind, server, "LOCALSNAP_CURVE_BIND=127.0.0.1:5557"},
		"LOCALSNAP_VIRTUAL_IP is set without LOCALSNAP_OWN_IP":       {bind, server, "LOCALSNAP_VIRTUAL_IP=127.0.0.2"},
	} {
		check := exec.CommandContext(t.Context(), "haproxy", "-c", "-f", "../deploy/haproxy.cfg")
		check.Env = variables

		output, err := check.CombinedOutput()
		if err == nil || !strings.Contains(string(output), want) {
			t.Errorf("with %v: %v: %s", variables, err, output)
		}
	}
}

// The check passes the files that HAProxy reads as meant. For any other it names the line and the cause, but no token.
func TestCheckCurveTokens(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const token = "SECRET234567"
	for text, want := range map[string]string{
		"": "",
		"# ann, bob\n\n10.0.0.20 T\n10.0.1.0/28 T\nfd00::/64 T": "",
		" 10.0.0.20\t T \r\n10.0.0.21 T\r\n":                    "",
		"# ann\r10.0.0.20 T\r":                                  "line 1 has a CR",
		"\ufeff10.0.0.20 T\n":                                   "line 1 starts with a byte order mark",
		"\xff\xfe1\x000\x00":                                    "line 1 is in UTF-16",
		"\n10.0.0.20 T # ann\n":                                 "line 2 has a comment",
		" # ann\n":                                              "line 1 has a comment",
		"10.0.0.20,T\n":                                         "line 1 has a comma",
		"10.0.0.20 \"T\"\n":                                     "line 1 has a comma, a semicolon or a quote",
		"10.0.0.20\u00a0T\n":                                    "line 1 has a character that is not ASCII",
		"10.0.0.20 \n":                                          "line 1 does not have two fields",
		"10.0.0.20 T10.0.0.21 T\n":                              "line 1 does not have two fields",
		"T 10.0.0.20\n":                                         "line 1 does not start with an IP address",
		"10.0.0.256 T\n":                                        "line 1 does not start with an IP address",
		"10.0.0.020 T\n":                                        "line 1 does not start with an IP address",
		"10.0.0.20:5556 T\n":                                    "line 1 does not start with an IP address",
		"10.0.0.0/33 T\n":                                       "line 1 does not start with an IP address",
		"10.0.0.20 <T>\n":                                       "line 1 has a character that no token has",
		"10.0.0.20 T\n10.0.0.20 T\n":                            "line 2 repeats the address of line 1",
	} {
		file := filepath.Join(t.TempDir(), "tokens")
		if err := os.WriteFile(file, []byte(strings.ReplaceAll(text, "T", token)), 0o600); err != nil {
			t.Fatal(err)
		}

		output, err := exec.CommandContext(t.Context(), "sh", "../deploy/check-curve-tokens", file).CombinedOutput()
		if said := string(output); (err == nil) != (want == "") || !strings.Contains(said, want) || strings.Contains(said, token) {
			t.Errorf("%q: %v, %q, want %q", text, err, said, want)
		}
	}
}
