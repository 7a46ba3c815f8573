package webhook

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestSend(t *testing.T) {
	t.Parallel()
	got := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/secret/moved":
			http.Redirect(w, r, "/secret", http.StatusTemporaryRedirect)
		case "/secret/echo":
			conn, _, _ := http.NewResponseController(w).Hijack()
			io.WriteString(conn, "HTTP/1.1 "+r.URL.Path+"\r\n\r\n")
			conn.Close()
		default:
			_, password, _ := r.BasicAuth()
			content, _ := io.ReadAll(r.Body)
			got <- r.Method + " " + r.Header.Get("Content-Type") + " " + password + " " + string(content)
		}
	}))
	defer server.Close()
	address := "http://ann:secret@" + server.Listener.Addr().String() + "/secret"
	if err := Send(t.Context(), address, Message{"a", "<!b>\x1b", Urgent}); err != nil {
		t.Fatal(err)
	}
	const want = `POST application/json secret {"text":"a\n\u0026lt;!b\u0026gt;\\x1b","title":"a","message":"\u003c!b\u003e\\x1b"}`
	if request := <-got; request != want {
		t.Errorf("the request is\n%s, want\n%s", request, want)
	}

	fails := func(address string) {
		t.Helper()
		err := Send(t.Context(), address, Message{Title: "a", Text: "b"})
		if err == nil || strings.Contains(err.Error(), "secret") || strings.Contains(err.Error(), "127.0.0.1") {
			t.Errorf("%s: %v, want an error without a part of the URL", address, err)
		}
	}
	fails(address + "/moved")
	fails(address + "/echo")
	fails(address + "/%zz")
	server.Close()
	fails(address)
}

func TestRequestSuitsTheReceiver(t *testing.T) {
	t.Parallel()
	got := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		content, _ := io.ReadAll(r.Body)
		got <- r.Method + " " + r.URL.RequestURI() + " " + string(content)
	}))
	defer server.Close()
	const fields = `{"text":"a\n@` + "\u200b" + `everyone","title":"a","message":"@everyone"`
	for path, want := range map[string]string{
		"/gotify/message?token=t":        "POST /gotify/message?token=t " + fields + `,"priority":8}`,
		"/api/webhooks/12/t?thread_id=3": "POST /api/webhooks/12/t/slack?thread_id=3 " + fields + "}",
		"/api/webhooks/12/t/slack":       "POST /api/webhooks/12/t/slack " + fields + "}",
	} {
		if err := Send(t.Context(), server.URL+path, Message{"a", "@everyone", Urgent}); err != nil {
			t.Fatal(err)
		}
		if request := <-got; request != want {
			t.Errorf("the request is\n%s, want\n%s", request, want)
		}
	}
	if err := Ping(t.Context(), server.URL+"/api/push/t?status=up"); err != nil || <-got != "GET /api/push/t?status=up " {
		t.Errorf("the heartbeat is wrong, or has failed: %v", err)
	}
}

func TestRetryAfter(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Retry-After", r.URL.Path[1:])
		w.WriteHeader(http.StatusTooManyRequests)
	}))
	defer server.Close()
	for header, want := range map[string]time.Duration{
		"": 0, "soon": 0, "-5": 0, "NaN": 0, "120": 2 * time.Minute, "1.5": 1500 * time.Millisecond, "99999999999999999999": maxRetryAfter,
		"Fri, 01 Jan 2100 00:00:00 GMT": maxRetryAfter, "Sat, 01 Jan 2000 00:00:00 GMT": 0,
	} {
		err := Send(t.Context(), server.URL+"/"+header, Message{})
		if status, ok := errors.AsType[*StatusError](err); !ok || status.RetryAfter != want {
			t.Errorf("Retry-After %q yields %#v, want %v", header, err, want)
		}
	}
}
