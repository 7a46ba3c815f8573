package client

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// Proxies log URLs, so a secret must travel in a header.
func TestSecretsStayOutOfURLs(t *testing.T) {
	t.Parallel()
	const secret = "s3cret"
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.RequestURI, secret) || !strings.Contains(r.Header.Get("Localsnap-Query"), secret) {
			t.Errorf("got %s with %v", r.RequestURI, r.Header)
		}
		_, _ = io.WriteString(w, `{"Code":"0","Message":"Exec success."}`)
	}))
	defer server.Close()
	c := New(server.URL)
	defer c.HTTP.CloseIdleConnections()

	for _, err := range []error{
		c.RevokeToken(t.Context(), RevokeTokenRequest{Hash: secret}),
		c.SetWebhook(t.Context(), SetWebhookRequest{URL: secret}),
		c.SetHeartbeat(t.Context(), SetWebhookRequest{URL: secret}),
	} {
		if err != nil {
			t.Error(err)
		}
	}
}
