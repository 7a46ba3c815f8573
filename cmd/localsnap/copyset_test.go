package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// The copyset, chunkserver, top and doctor commands report a chunkserver's outage and recovery.
func TestClusterIsShown(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	dir, port := t.TempDir(), freePorts(t)
	at := address.Server{HostPort: address.Loopback(port)}
	launch.Run(t, (&role.Server{ID: "s1", Members: []address.Member{{ID: "s1", At: at}}, Dir: filepath.Join(dir, "server")}).Run)
	var stop []func()
	start := func(i int) {
		c := role.Chunkserver{Dir: filepath.Join(dir, fmt.Sprint("chunkserver", i)), Listen: address.Loopback(port + 30 + i), Servers: []address.Server{at}, Store: smallStore}
		stop = append(stop, launch.Run(t, c.Run))
	}
	servers := "--servers=" + at.String()
	for i := range 3 { // sequentially, because IDs are assigned in order of registration
		start(i)
		polltest.Await(t, "a chunkserver", func() bool {
			text, _ := localsnap(t, 0, "chunkserver", "list", servers)
			return strings.Count(text, "connected") == i+1
		})
	}
	localsnap(t, 0, "copyset", "list", "--wait", servers)

	text, _ := localsnap(t, 0, "copyset", "verify", servers)
	if want := "64 of 64 copysets: all in-sync replicas are identical\n"; text != want {
		t.Errorf("got %q, want %q", text, want)
	}
	text, _ = localsnap(t, 0, "copyset", "verify", servers, "--json")
	var sets []client.Copyset
	if err := json.Unmarshal([]byte(text), &sets); err != nil || len(sets) != 64 || sets[63].Copies != client.CopiesIdentical {
		t.Errorf("%v in %s", err, text)
	}
	text, _ = localsnap(t, 0, "copyset", "list", servers)
	if lines := strings.Split(text, "\n"); len(lines) != 66 || !strings.Contains(lines[1], "1*, 2, 3") {
		t.Errorf("the list is %s", text)
	}
	text, _ = localsnap(t, 0, "chunkserver", "list", servers)
	if strings.Count(text, "connected") != 3 || strings.Count(text, " 64 ") != 3 {
		t.Errorf("the list is %s", text)
	}

	localsnap(t, 0, "volume", "create", "/v", "1G", "--user=ann", servers)
	gateway, err := volume.Connect(volume.Config{Servers: address.Controls([]address.Server{at}), Gateway: "g", Run: uuid.NewString(), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer gateway.Close()
	v, err := gateway.Attach(ctx, wire.Open{Path: "/v"})
	if err == nil {
		err = v.WriteAt(ctx, make([]byte, 1<<20), 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	polltest.Await(t, "the gateway to tell what it has written", func() bool {
		text, _ := localsnap(t, 0, "top", servers, "--json")
		var seen overview.Cluster
		if err := json.Unmarshal([]byte(text), &seen); err != nil || len(seen.Servers) != 1 || len(seen.Chunkservers) != 3 || len(seen.Attachments) != 1 || seen.Attachments[0].File != "/v" {
			t.Fatalf("top shows %s, %v", text, err)
		}
		return seen.Attachments[0].WrittenBytes == 1<<20
	})

	stop[1]()
	polltest.Await(t, "the chunkserver to be missed", func() bool {
		text, _ = localsnap(t, 0, "chunkserver", "list", servers)
		return strings.Count(text, "connected") == 2 && strings.Count(text, "away, replaced in ") == 1
	})
	text, complaint := localsnap(t, 1, "doctor", servers, "--data", dir)
	for _, want := range []string{"PROBLEM  chunkserver ", "is down\n", "-> on 127.0.0.1: systemctl start localsnap-chunkserver"} {
		if !strings.Contains(text, want) {
			t.Errorf("doctor output is missing %q: %s%s", want, text, complaint)
		}
	}
	_, complaint = localsnap(t, 1, "copyset", "list", "--wait", "--give-up-after=10ms", servers)
	if !strings.Contains(complaint, "chunkserver 2 is down") {
		t.Errorf("copyset list --wait failed with %s", complaint)
	}
	polltest.Await(t, "the copysets to go on without it", func() bool {
		text, _ = localsnap(t, 1, "copyset", "verify", servers)
		return strings.Contains(text, "64 of 64 copysets: all in-sync replicas are identical") &&
			strings.Contains(text, "64 copysets have members that are not in sync")
	})
	start(1)
	text, _ = localsnap(t, 0, "copyset", "list", "--wait", servers)
	if strings.Contains(text, "(") {
		t.Errorf("not all copies are in sync: %s", text)
	}
	text, _ = localsnap(t, 0, "copyset", "verify", servers)
	if want := "64 of 64 copysets: all in-sync replicas are identical\n"; text != want {
		t.Errorf("got %q, want %q", text, want)
	}
}
