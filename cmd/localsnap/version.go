package main

import (
	_ "embed"
	"fmt"
	"runtime/debug"
	"strings"
	"time"

	"github.com/alecthomas/kong"
)

// versionFile names the release. The file VERSION at the top of the repository links to it.
//
//go:embed VERSION
var versionFile string

// version is set by the linker, which requires that it has no computed initializer.
// After a plain go build or go install it is empty, and init computes it.
var version string

func init() {
	if version != "" {
		return
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = &debug.BuildInfo{}
	}
	version = plainVersion(strings.TrimSpace(versionFile), info)
}

// plainVersion names a build as deploy/release/version names one whose history is unknown.
func plainVersion(release string, info *debug.BuildInfo) string {
	if info.Main.Version == "v"+release {
		return release
	}
	settings := make(map[string]string)
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	name := release + "+dev"
	if committed, err := time.Parse(time.RFC3339, settings["vcs.time"]); err == nil {
		revision := settings["vcs.revision"]
		name += "." + committed.UTC().Format("20060102150405") + ".g" + revision[:min(7, len(revision))]
	}
	if settings["vcs.modified"] == "true" {
		name += ".dirty"
	}
	return name
}

type versionCmd struct{}

func (versionCmd) Run(k *kong.Context) error {
	_, err := fmt.Fprintln(k.Stdout, version)
	return err
}
