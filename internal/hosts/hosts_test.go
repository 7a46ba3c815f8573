package hosts

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// start remembers the replies of a DNS server: addresses, "refuse" or "hang".
func start(file string, reply *atomic.Value) (stop func()) {
	save := func(text []byte) error { return os.WriteFile(file, text, 0o600) }
	return remember(file, save, slog.New(slog.DiscardHandler), func(ctx context.Context, _ string) (found []netip.Addr, err error) {
		switch reply.Load() {
		case "hang":
			<-ctx.Done()
			fallthrough
		case "refuse":
			return nil, errors.New("no DNS")
		}
		for text := range strings.FieldsSeq(reply.Load().(string)) {
			found = append(found, netip.MustParseAddr(text))
		}
		return found, nil
	})
}

func TestLastKnownAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file, reply := filepath.Join(t.TempDir(), "hosts"), new(atomic.Value)
		check := func(dns, want string) {
			t.Helper()
			reply.Store(dns)
			began := time.Now()
			found, err := current.Load().lookup(t.Context(), "n1")
			if err != nil || found[0].String() != want || time.Since(began) > patience {
				t.Fatalf("with the reply %s: got %v, %v after %v, want %s", dns, found, err, time.Since(began), want)
			}
		}
		reply.Store("10.0.0.1")
		stop := start(file, reply)
		Expect("n1:5555")
		synctest.Wait()
		check("refuse", "10.0.0.1")
		check("10.0.0.2", "10.0.0.2")
		reply.Store("10.0.0.3") // while nothing dials it
		time.Sleep(refreshPeriod + time.Second)
		check("hang", "10.0.0.3")
		stop()

		stop = start(file, reply)
		check("refuse", "10.0.0.3")
		stop()

		reply.Store("10.0.0.4") // while the process was down
		defer start(file, reply)()
		Expect("n1:5555")
		synctest.Wait()
		check("refuse", "10.0.0.4")
		if _, err := current.Load().lookup(t.Context(), "n2"); err == nil {
			t.Error("an unknown name was resolved")
		}
	})
}

func TestListenAndDialWithoutDNS(t *testing.T) {
	file, reply := filepath.Join(t.TempDir(), "hosts"), new(atomic.Value)
	if err := os.WriteFile(file, []byte(`{"n1": ["127.0.0.1"], "both": ["127.0.0.2", "127.0.0.1"]}`), 0o600); err != nil {
		t.Fatal(err)
	}
	reply.Store("refuse")
	defer start(file, reply)()
	l, err := Listen("n1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	conn, err := Dial(t.Context(), new(net.Dialer), "both:"+port)
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}
