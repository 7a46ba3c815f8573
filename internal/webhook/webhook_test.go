package webhook

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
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
	if err := Send(t.Context(), address, "a", "<!b>\x1b"); err != nil {
		t.Fatal(err)
	}
	const want = `POST application/json secret {"text":"a\n\u0026lt;!b\u0026gt;\\x1b","title":"a","message":"\u003c!b\u003e\\x1b"}`
	if request := <-got; request != want {
		t.Errorf("the request is\n%s, want\n%s", request, want)
	}

	fails := func(address string) {
		t.Helper()
		err := Send(t.Context(), address, "a", "b")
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
