package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
)

// Without --servers, commands use the local server or localsnap dev, and fail
// immediately if neither is running.
func TestNearest(t *testing.T) {
	t.Parallel()
	socket := filepath.Join(t.TempDir(), "s")
	running, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer running.Close()
	stopped := freePorts(t) // the kernel could give the port of a closed listener to another test
	dev := []address.Server{{HostPort: address.Loopback(stopped)}, {HostPort: address.Loopback(running.Addr().(*net.TCPAddr).Port)}}

	if at, servers, err := nearest(socket, dev); at != "" || len(servers) != 2 || err != nil {
		t.Errorf("with a dev server running: %q, %v, %v", at, servers, err)
	}
	if at, servers, err := nearest(socket, dev[:1]); at != "" || servers != nil || exitCode(err) != exitUnreachable {
		t.Errorf("with no server running: %q, %v, %v", at, servers, err)
	}
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if at, servers, err := nearest(socket, dev); at != socket || servers != nil || err != nil {
		t.Errorf("a server runs: %q, %v, %v", at, servers, err)
	}
}

// The user defaults to the token's owner, or to the login name if the server predates GetCaller.
func TestUserFromToken(t *testing.T) {
	t.Parallel()
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	token := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(token, []byte("secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for told, want := range map[string]string{
		`{"Code": "0", "Message": "-", "User": "ann"}`: "ann",
		`{"Code": "-5", "Message": "-"}`:               me.Username,
	} {
		asked := make(chan string, 1)
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Get("Action") == "GetCaller" {
				io.WriteString(w, told)
				return
			}
			asked <- r.URL.Query().Get("User")
			io.WriteString(w, `{"Code": "0", "Message": "-"}`)
		}))
		defer server.Close()
		if err := run(t.Context(), []string{"volume", "list", "--servers", server.URL, "--token-file", token}, io.Discard, io.Discard); err != nil {
			t.Error(err)
		}
		if got := <-asked; got != want {
			t.Errorf("the user is %q, want %q", got, want)
		}
	}
}

// collect returns its window, although the first entry is deleted after each page.
func TestCollect(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		window               window
		total, want, fetches int
	}{
		{window{}, 0, 0, 1},
		{window{}, 999, 999, 1},
		{window{}, 2500, 2500, 3},
		{window{Offset: 5}, 1001, 996, 2},
		{window{Limit: 1500}, 4000, 1500, 2},
		{window{Limit: 1000, Offset: 2001}, 4000, 1000, 1},
	} {
		fetches := 0
		got, err := collect(tt.window, func(p client.Page) (page []client.Snapshot, _ error) {
			first := fetches + int(p.Offset)
			fetches++
			for i := first; i < min(first+int(p.Limit), tt.total); i++ {
				page = append(page, client.Snapshot{UUID: fmt.Sprint(i), SeqNum: uint64(i)})
			}
			return page, nil
		})
		if err != nil || got == nil || len(got) != tt.want || fetches != tt.fetches {
			t.Errorf("%+v: %d entries in %d fetches, %v", tt, len(got), fetches, err)
		}

		for i, s := range got {
			if s.SeqNum != tt.window.Offset+uint64(i) {
				t.Fatalf("%+v: entry %d is %d", tt, i, s.SeqNum)
			}
		}
	}

	if _, err := collect(window{}, func(client.Page) ([]int, error) { return nil, errUnreachable }); !errors.Is(err, errUnreachable) {
		t.Errorf("failing list: %v", err)
	}
}

func TestAdvice(t *testing.T) {
	t.Parallel()
	refusal := func(code client.Code) error { return fmt.Errorf("DeleteFile: %w", &client.Error{Code: code}) }
	for code, want := range map[client.Code]string{
		client.Occupied: "disconnect its NBD client", client.InvalidUser: "--user", client.UnderSnapshot: "snapshot list /v",
	} {
		err := advise(refusal(code), "/v")
		if !strings.Contains(err.Error(), want) || !client.Refused(err, code) || exitCode(err) != exitFailed {
			t.Errorf("%d: %v", code, err)
		}
	}
	told := &client.Error{Code: client.Occupied, Detail: "give it up: localsnap reservation delete disk:1"}
	for _, err := range []error{nil, refusal(client.NotExist), errUnreachable, told} {
		if got := advise(err, "/v"); got != err {
			t.Errorf("%v became %v", err, got)
		}
	}
}

// A terminal gets a redrawn bar. Other writers get periodic lines, always
// including the first and the last.
func TestProgress(t *testing.T) {
	t.Parallel()
	for terminal, want := range map[bool]string{
		true: "\rit [..............................]   0%\x1b[K\rit [###############...............]  50%\x1b[K" +
			"\rit [##############################] 100%\x1b[K\n",
		false: "it: 0%\nit: 100%\n",
	} {
		var out bytes.Buffer
		p := progress{w: &out, what: "it", terminal: terminal}
		p.at(0, false)
		p.at(50, false)
		p.at(100, true)
		if diff := cmp.Diff(want, out.String()); diff != "" {
			t.Error(diff)
		}
	}
}

// /dev/null is a character device, but top must not run interactively on it.
func TestNullIsNoTerminal(t *testing.T) {
	t.Parallel()
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	if isTerminal(null) {
		t.Error("isTerminal(/dev/null) = true")
	}
}

func TestFollowIsInterruptible(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	a := &access{err: &out}
	ctx, cancel := context.WithCancel(t.Context())
	err := a.follow(ctx, "flattening of /v", "volume show /v", func(context.Context) (int, bool, error) {
		cancel()
		return 40, false, nil
	})
	if err == nil || !strings.Contains(err.Error(), "continues in the background; check it with: localsnap volume show /v") {
		t.Errorf("interrupted: %v", err)
	}
	failure := errors.New("gone")
	if err := a.follow(t.Context(), "it", "x", func(context.Context) (int, bool, error) { return 0, false, failure }); err != failure {
		t.Errorf("failed: %v", err)
	}
}
