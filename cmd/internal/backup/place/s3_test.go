package place_test

import (
	"crypto/md5"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// serve returns the URL of a loopback server that runs until the test ends.
func serve(t *testing.T, handler http.HandlerFunc) string {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server.URL
}

// openS3 opens the bucket at an endpoint. Unless env overrides them, it uses static credentials. The
// EC2 metadata service is always disabled.
func openS3(t *testing.T, endpoint string, env map[string]string) place.Backend {
	t.Helper()
	defaults := map[string]string{
		"AWS_ENDPOINT_URL": endpoint, "AWS_REGION": "us-east-1", "AWS_EC2_METADATA_DISABLED": "true",
		"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret",
	}
	p, err := place.Open("s3://bucket", func(name string) string {
		if value, ok := env[name]; ok {
			return value
		}
		return defaults[name]
	})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// tryAll calls each method of a backend and returns the errors.
func tryAll(t *testing.T, p place.Backend) map[string]error {
	_, get := p.Get(t.Context(), "x")
	_, stat := p.Stat(t.Context(), "x")
	_, list := p.List(t.Context(), "x")
	return map[string]error{"Get": get, "Stat": stat, "List": list, "Put": p.Put(t.Context(), "x", []byte("x")), "Delete": p.Delete(t.Context(), "x")}
}

func isTransient(err error) bool {
	return err != nil && !errors.Is(err, place.ErrNotExist) && !errors.Is(err, place.ErrDenied)
}

// A backup of many small volumes has dozens of requests in flight. They must not reconnect.
func TestConcurrentRequestsKeepTheirConnections(t *testing.T) {
	t.Parallel()
	const concurrent, rounds = 80, 2
	arrived, reply := make(chan string, concurrent), make(chan struct{})
	p := openS3(t, serve(t, func(_ http.ResponseWriter, r *http.Request) {
		arrived <- r.RemoteAddr
		<-reply
	}), nil)

	connections := make(map[string]bool)
	for range rounds {
		var puts errgroup.Group
		for range concurrent {
			puts.Go(func() error { return p.Put(t.Context(), "x", nil) })
		}
		for range concurrent {
			connections[<-arrived] = true
		}
		for range concurrent {
			reply <- struct{}{}
		}
		if err := puts.Wait(); err != nil {
			t.Fatal(err)
		}
	}

	// The transport may give up a few, if it is slow to notice that their requests are written.
	if len(connections) > concurrent*3/2 {
		t.Errorf("%d concurrent requests have used %d connections", concurrent, len(connections))
	}
}

// Buckets with Object Lock reject uploads without a checksum.
func TestPutSendsContentMD5(t *testing.T) {
	t.Parallel()
	got := make(chan string, 1)
	p := openS3(t, serve(t, func(_ http.ResponseWriter, r *http.Request) { got <- r.Header.Get("Content-Md5") }), nil)
	for _, data := range []string{"", "data"} {
		if err := p.Put(t.Context(), "x", []byte(data)); err != nil {
			t.Fatal(err)
		}
		sum := md5.Sum([]byte(data))
		if got, want := <-got, base64.StdEncoding.EncodeToString(sum[:]); got != want {
			t.Errorf("Content-MD5 of %q is %q, want %q", data, got, want)
		}
	}
}

func TestProxyRepliesAreTransient(t *testing.T) {
	t.Parallel()
	for method, err := range tryAll(t, openS3(t, serve(t, http.NotFound), nil)) {
		if method != "Stat" && !isTransient(err) { // the reply to HEAD has no body to check
			t.Errorf("%s with a proxy's 404 page: got %v, want a transient error", method, err)
		}
	}
	maintenance := serve(t, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "<html><body>Back soon</body></html>") })
	if found, err := openS3(t, maintenance, nil).List(t.Context(), "backups"); !isTransient(err) {
		t.Errorf("List with a maintenance page = %v, %v; want a transient error", found, err)
	}
}

func TestClockSkew(t *testing.T) {
	t.Parallel()
	endpoint := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusForbidden)
		io.WriteString(w, "<Error><Code>RequestTimeTooSkewed</Code><Message>refused</Message></Error>")
	})
	for method, err := range tryAll(t, openS3(t, endpoint, nil)) {
		if text := fmt.Sprint(err); !strings.Contains(text, "synchronize the clocks") || strings.Contains(text, "AWS_ACCESS_KEY_ID") {
			t.Errorf("%s: got %v, want advice about the clock only", method, err)
		}
	}
}

func TestUntrustedCertificate(t *testing.T) {
	t.Parallel()
	server := httptest.NewUnstartedServer(new(placetest.Memory).S3())
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	if _, err := openS3(t, server.URL, nil).Get(t.Context(), "x"); !errors.Is(err, place.ErrDenied) || !strings.Contains(err.Error(), "SSL_CERT_FILE") {
		t.Errorf("got %v, want ErrDenied with advice", err)
	}
}

func TestCredentialRenewalFails(t *testing.T) {
	var failing atomic.Bool
	service := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		if failing.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		// The credentials have already expired, so each request renews them.
		json.NewEncoder(w).Encode(map[string]any{"AccessKeyID": "key", "SecretAccessKey": "secret", "Expiration": time.Now().Add(-time.Hour)})
	})
	// The S3 library reads these from the process environment. They confine it to the loopback service.
	none := filepath.Join(t.TempDir(), "none")
	env := map[string]string{
		"AWS_CONTAINER_CREDENTIALS_FULL_URI": service, "AWS_SHARED_CREDENTIALS_FILE": none, "AWS_CONFIG_FILE": none,
		"AWS_CONTAINER_CREDENTIALS_RELATIVE_URI": "", "AWS_WEB_IDENTITY_TOKEN_FILE": "", "AWS_CONTAINER_AUTHORIZATION_TOKEN": "",
		"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "", "AWS_ACCESS_KEY_ID": "",
	}
	for name, value := range env {
		t.Setenv(name, value)
	}
	endpoint := serve(t, new(placetest.Memory).S3().ServeHTTP)
	p := openS3(t, endpoint, env)
	for _, fail := range []bool{false, true, false} {
		failing.Store(fail)
		if err := p.Put(t.Context(), "x", nil); fail && (!isTransient(err) || !strings.Contains(err.Error(), "cannot renew")) || !fail && err != nil {
			t.Errorf("Put with the credential service failing=%v: %v", fail, err)
		}
	}
	failing.Store(true)
	if err := openS3(t, endpoint, env).Put(t.Context(), "x", nil); !strings.Contains(fmt.Sprint(err), "no credentials were found (the IAM role: 503") {
		t.Errorf("Put without any credentials: got %v, want the reason", err)
	}
}

// A lack of space and a wrong region are named as such, and are not retried.
func TestPermanentRejections(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		status        int
		code, message string
		want          error
		advice        string
	}{
		{403, "QuotaExceeded", "no", place.ErrFull, ""},
		{403, "AccessDenied", "The storage cap is exceeded.", place.ErrFull, ""},
		{400, "AuthorizationHeaderMalformed", "no", place.ErrDenied, "AWS_REGION to eu-west-1"},
		{301, "PermanentRedirect", "no", place.ErrDenied, "AWS_REGION to eu-west-1"},
	} {
		p := openS3(t, serve(t, func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(tt.status)
			w.Write([]byte("<Error><Code>" + tt.code + "</Code><Message>" + tt.message + "</Message><Region>eu-west-1</Region></Error>"))
		}), nil)
		if err := p.Put(t.Context(), "x", []byte("x")); !errors.Is(err, tt.want) || !strings.Contains(err.Error(), tt.advice) {
			t.Errorf("%s: %v", tt.code, err)
		}
	}
}

func TestHasDefaultRetention(t *testing.T) {
	t.Parallel()
	const enabled = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>%s</ObjectLockConfiguration>"
	for reply, want := range map[string]bool{
		fmt.Sprintf(enabled, "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention></Rule>"): true,
		fmt.Sprintf(enabled, ""): false,
		"<ListBucketResult/>":    false,
	} {
		p := openS3(t, serve(t, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, reply) }), nil)
		if got := place.HasDefaultRetention(t.Context(), place.Patient(p, time.Minute, nil)); got != want {
			t.Errorf("got %v for %s", got, reply)
		}
	}
}
