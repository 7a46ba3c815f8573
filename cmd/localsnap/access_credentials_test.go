package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
)

// A service keeps its client for months, while the operator replaces the token in its file.
func TestTokenFileIsReadAgain(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		code := "-7"
		if r.Header.Get("Authorization") == "Bearer new" {
			code = "0"
		}
		io.WriteString(w, `{"Code": "`+code+`", "Message": "-"}`)
	}))
	defer server.Close()
	var at address.Server
	if err := at.UnmarshalText([]byte(server.Listener.Addr().String())); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "token")
	write := func(token string) {
		if err := os.WriteFile(file, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("old")
	api, _, err := credentials{TokenFile: file}.client([]address.Server{at}, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := api.GetCaller(t.Context(), client.CallerRequest{}); !client.Refused(err, client.InvalidUser) {
		t.Errorf("with the old token: %v", err)
	}
	write("new")
	if _, err := api.GetCaller(t.Context(), client.CallerRequest{}); err != nil {
		t.Errorf("with the new token: %v", err)
	}
}
