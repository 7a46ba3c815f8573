package main

import (
	"bytes"
	"encoding/json"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/localsnap/localsnap/"

// order lists the top-level folders, and those of cmd, from the bottom up. A package may not import from a later one.
var order = []string{
	"deploy", "internal", "chunkserver", "fsm", "cluster", "api",
	"cmd/internal/node", "cmd/internal/mover", "cmd/internal/disk", "cmd/internal/login", "cmd/internal/bundle", "cmd/internal/backup",
	"cmd/internal/job", "cmd/internal/docker", "cmd/internal/kubernetes", "cmd/internal/libvirt", "cmd/internal/proxmox",
	"cmd/role", "cmd/internal/setup", "cmd/internal/apitest", "cmd/localsnap",
	"integration",
}

// apiOrder lists the parts of the API's server from the bottom up. A part may not import a later one, and only the
// last may import net/http.
var apiOrder = []string{
	"api/internal/preference",
	"api/internal/arguments",
	"api/internal/apierror",
	"api/internal/access",
	"api/internal/measure",
	"api/internal/admission",
	"api/internal/recorder",
	"api/internal/actions",
	"api",
}

// A ban keeps some packages from importing others. Its lists are separated by spaces, and "/..." includes the
// packages below a folder.
type ban struct{ reason, packages, banned, except string }

// These groups of packages occur in several bans.
const (
	// dataServers open the drives, or talk to them.
	dataServers = "chunkserver chunkserver/store/... chunkserver/volume chunkserver/gateway "
	// metadataServers run Raft or the API.
	metadataServers = "cluster cluster/coordinator cluster/internal/... api api/internal/... "
	// clocks make a caller wait in real time.
	clocks = "internal/sleep "
)

var bans = []ban{
	{
		reason:   "outside programs link it, so it may need only the standard library",
		packages: "api/client internal/hosts api/retry",
		banned:   "...", except: "internal/hosts api/retry",
	},
	{
		reason:   "it is an ordinary client, which uses the cluster only through the API and NBD",
		packages: "cmd/internal/kubernetes/csi cmd/internal/docker api/volumeio cmd/internal/backup cmd/internal/backup/place/... cmd/internal/backup/transfer cmd/internal/disk/... cmd/role/scrape",
		banned:   dataServers + metadataServers + "chunkserver/wire fsm",
	},
	{
		reason:   "it is a client of the API, and uses fsm only to validate names",
		packages: "api/page", banned: dataServers + metadataServers + "chunkserver/wire",
	},
	{
		reason:   "it is a mechanism of Linux, which knows neither the cluster nor the records of the disks",
		packages: "cmd/internal/disk/internal/...", banned: "api/... cmd/internal/disk encoding/json",
	},
	{
		reason:   "it runs as root, so it knows nothing of the cluster",
		packages: "cmd/internal/node/drivesetup", banned: metadataServers + "api/client chunkserver/wire fsm",
	},
	{
		reason:   "it sees volumes only as bytes, so tests can keep them in memory",
		packages: "cmd/internal/backup chunkserver/nbd cmd/internal/backup/diskmount cmd/internal/backup/image cmd/internal/backup/nbdserve",
		banned:   dataServers + "api/client chunkserver/wire",
	},
	{
		reason: "it has no clock, store or connection, so that simulators can run the production code",
		packages: "chunkserver/replica chunkserver/resync chunkserver/ancestry chunkserver/internal/margin " +
			"chunkserver/internal/rangefence cluster/fleet cluster/lease cluster/internal/nodes cluster/internal/usage fsm",
		banned: dataServers + metadataServers + clocks,
	},
	{
		reason:   "it only evaluates what its caller has collected",
		packages: "api/doctor api/internal/history api/internal/measure",
		banned:   dataServers + clocks + "cluster/coordinator net/http",
	},
	{
		reason:   "it knows nothing of copysets, so it cannot affect a failover",
		packages: "chunkserver/internal/netprobe chunkserver/internal/fairshare chunkserver/internal/diskload",
		banned:   dataServers + "chunkserver/replica",
	},
	{
		reason:   "it knows addresses and sockets, and none of the protocols on them",
		packages: "cmd/internal/node/netpath", banned: dataServers + metadataServers + "api/client chunkserver/wire",
	},
	{
		reason:   "a gateway reaches the data only through a primary",
		packages: "chunkserver/volume chunkserver/gateway", banned: "chunkserver/store/...",
	},
	{
		reason:   "it stores blocks and records without knowing what they mean",
		packages: "chunkserver/store/files chunkserver/store/journal", banned: "chunkserver/store/layer chunkserver/store/internal/index",
	},
	{
		reason:   "it has only metadata, and never opens a data file",
		packages: "chunkserver/store/layer", banned: "chunkserver/store/files chunkserver/store/vfs",
	},
	{
		reason:   "it has plain values that every package may import",
		packages: "chunkserver/chunk chunkserver/meter", banned: "... github.com/prometheus/...", except: "chunkserver/internal/tokenid",
	},
	{
		reason:   "it drives the binary, and uses the store only to create small journals",
		packages: "integration", banned: dataServers + metadataServers + "cmd/...", except: "chunkserver/store",
	},
}

// matches reports whether a list of a ban has an import path. "..." stands for all packages of this module.
func matches(list, path string) bool {
	name, ours := strings.CutPrefix(path, module)
	return slices.ContainsFunc(strings.Fields(list), func(pattern string) bool {
		if pattern == "..." {
			return ours
		}
		folder, recursive := strings.CutSuffix(pattern, "/...")
		return name == folder || recursive && strings.HasPrefix(name, folder+"/")
	})
}

// A goPackage is an entry of go list.
type goPackage struct {
	ImportPath, Doc  string
	Imports, GoFiles []string
}

func listPackages(t *testing.T) (all []goPackage) {
	out, err := exec.Command("go", "list", "-json=ImportPath,Imports,Doc,GoFiles", "../../...").Output()
	if err != nil {
		t.Fatal(err)
	}

	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var pkg goPackage
		if err := decoder.Decode(&pkg); err != nil {
			t.Fatal(err)
		}
		all = append(all, pkg)
	}
	return all
}

func TestImports(t *testing.T) {
	t.Parallel()
	all := listPackages(t)
	for _, pkg := range all {
		if pkg.Doc == "" && len(pkg.GoFiles) > 0 { // ARCHITECTURE.md relies on these comments
			t.Errorf("package %s has no package comment", pkg.ImportPath)
		}
		checkOrder(t, pkg)
	}

	for _, b := range slices.Concat(bans, bansOfAPIOrder()) {
		for pattern := range strings.FieldsSeq(b.packages) {
			checkBan(t, all, pattern, b)
		}
	}
}

func checkOrder(t *testing.T, pkg goPackage) {
	level := func(name string) int {
		return slices.IndexFunc(order, func(folder string) bool { return matches(folder+"/...", name) })
	}
	name := strings.TrimPrefix(pkg.ImportPath, module)
	if level(name) < 0 {
		t.Errorf("package %s is outside the folders %v", name, order)
	}

	var up []string
	for _, path := range pkg.Imports {
		if imported, ours := strings.CutPrefix(path, module); ours && level(imported) > level(name) {
			up = append(up, imported)
		}
	}
	if len(up) > 0 {
		t.Errorf("%s imports %v from higher folders", name, up)
	}
}

func bansOfAPIOrder() (all []ban) {
	for i, part := range apiOrder[:len(apiOrder)-1] {
		all = append(all,
			ban{reason: "that part of the API is above it", packages: part, banned: strings.Join(apiOrder[i+1:], " ")},
			ban{reason: "HTTP belongs in package api", packages: part, banned: "net/http"})
	}
	return all
}

// checkBan checks the packages that one pattern of a ban selects.
func checkBan(t *testing.T, all []goPackage, pattern string, b ban) {
	selected := slices.DeleteFunc(slices.Clone(all), func(pkg goPackage) bool { return !matches(pattern, pkg.ImportPath) })
	if len(selected) == 0 {
		t.Errorf("a ban names %s, which does not exist", pattern)
	}

	for _, pkg := range selected {
		for _, imported := range pkg.Imports {
			if matches(b.banned, imported) && !matches(b.except, imported) {
				t.Errorf("%s must not import %s: %s", pkg.ImportPath, imported, b.reason)
			}
		}
	}
}
