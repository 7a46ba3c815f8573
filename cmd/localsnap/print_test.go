package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/fsm"
)

// misleading maps names with control or invisible characters to their escaped form.
var misleading = map[string]string{
	"/a\u202eb":      `$'/a\u202eb'`,
	"/a\u200b":       `$'/a\u200b'`,
	"/a ":            `$'/a '`,
	"/a\x1b[2J'\\":   `$'/a\x1b[2J\'\\'`,
	"/a\U000e0041":   `$'/a\U000e0041'`,
	"/数据 b@c\\d'":    "/数据 b@c\\d'",
	"/a\u009b31m\tb": `$'/a\u009b31m\tb'`,
}

// Tables show names in shell quoting, and JSON preserves them exactly.
func TestMisleadingNames(t *testing.T) {
	t.Parallel()
	reply := client.FilesReply{Reply: client.Reply{Message: "Exec success."}}
	for name := range misleading {
		if !strings.Contains(name, "\t") { // which none can have there
			reply.FileInfos = append(reply.FileInfos, client.FileInfo{File: name, User: name})
		}
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { json.NewEncoder(w).Encode(reply) }))
	defer server.Close()
	address := strings.TrimPrefix(server.URL, "http://")
	unseen := func(r rune) bool { return r != '\n' && !fsm.Visible(r) }

	table, _ := localsnap(t, 0, "volume", "list", "--servers", address)
	if strings.ContainsFunc(table, unseen) {
		t.Errorf("the table contains invisible characters: %+q", table)
	}
	text, _ := localsnap(t, 0, "volume", "list", "--servers", address, "--json")
	if strings.ContainsFunc(text, unseen) {
		t.Errorf("the JSON contains invisible characters: %+q", text)
	}
	var listed []client.FileInfo
	if err := json.Unmarshal([]byte(text), &listed); err != nil || !slices.Equal(listed, reply.FileInfos) {
		t.Errorf("JSON has other names: %v\n%s", err, text)
	}
	for _, f := range reply.FileInfos {
		if !strings.Contains(table, misleading[f.File]+" ") {
			t.Errorf("%+q is not shown as %s:\n%s", f.File, misleading[f.File], table)
		}
	}
	if _, text := localsnap(t, 2, "volume", "show", "/x\xff", "--servers", address); !strings.Contains(text, `"/x\xff" is not valid UTF-8`) {
		t.Errorf("what is not UTF-8: %s", text)
	}
}

// cert show escapes names in certificates, and cert user rejects misleading names.
func TestMisleadingCertificates(t *testing.T) {
	t.Parallel()
	ca, dir := filepath.Join(t.TempDir(), "ca"), t.TempDir()
	if err := identity.NewAuthority(ca, 2*testDay); err != nil {
		t.Fatal(err)
	}
	for name, shown := range misleading {
		if err := identity.Issue(ca, dir, identity.Holder{Name: name}, nil, time.Hour); err != nil {
			t.Fatal(err)
		}
		if text, _ := localsnap(t, 0, "cert", "show", dir); !strings.Contains(text, shown+"  ") {
			t.Errorf("%+q is not shown as %s:\n%s", name, shown, text)
		}
	}
	for _, name := range []string{"root ", "root\u200b", "\x1b[2J"} {
		if _, text := localsnap(t, 1, "cert", "user", name, "--ca", ca, "--out", dir); !strings.Contains(text, "name") {
			t.Errorf("a certificate for %+q: %s", name, text)
		}
	}
}

func TestVolumeState(t *testing.T) {
	t.Parallel()
	for want, f := range map[string]client.FileInfo{
		"ready":            {},
		"restoring":        {Mark: client.Restoring, Readonly: true},
		"flattening 7%":    {Status: client.Flattening, Progress: 7},
		"clone, read-only": {Status: client.Unflattened, Readonly: true},
	} {
		if got := volumeState(f); got != want {
			t.Errorf("%+v is %q, want %q", f, got, want)
		}
	}
}
