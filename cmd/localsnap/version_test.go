package main

import (
	"os"
	"runtime/debug"
	"testing"
)

// Some editors replace a symbolic link with a copy.
func TestOneVersionFile(t *testing.T) {
	if target, err := os.Readlink("../../VERSION"); err != nil || target != "cmd/localsnap/VERSION" {
		t.Errorf("VERSION links to %q, %v; want cmd/localsnap/VERSION", target, err)
	}
}

func TestPlainVersion(t *testing.T) {
	commit := func(modified string) []debug.BuildSetting {
		return []debug.BuildSetting{{Key: "vcs.time", Value: "2027-01-02T03:04:05Z"}, {Key: "vcs.revision", Value: "0123456789ab"}, {Key: "vcs.modified", Value: modified}}
	}
	for _, c := range []struct {
		module   string
		settings []debug.BuildSetting
		want     string
	}{
		{"v0.4.0", commit("false"), "0.4.0"},
		{"v0.4.0+dirty", commit("true"), "0.4.0+dev.20270102030405.g0123456.dirty"},
		{"v0.0.0-20270102030405-0123456789ab", commit("false"), "0.4.0+dev.20270102030405.g0123456"},
		{"(devel)", nil, "0.4.0+dev"},
	} {
		if got := plainVersion("0.4.0", &debug.BuildInfo{Main: debug.Module{Version: c.module}, Settings: c.settings}); got != c.want {
			t.Errorf("module version %s gives %s, want %s", c.module, got, c.want)
		}
	}
}
