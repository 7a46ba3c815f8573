package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"path"
	"regexp"
	"strings"
	"testing"
)

// ARCHITECTURE.md gives a reason for every module.
func TestModulesAreListed(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}
	_, modules, _ := strings.Cut(string(text), "\n## Dependencies\n")
	text, err = exec.Command("go", "mod", "edit", "-json", "../../go.mod").Output()
	if err != nil {
		t.Fatal(err)
	}
	var needed struct {
		Require []struct {
			Path     string
			Indirect bool
		}
	}
	if err := json.Unmarshal(text, &needed); err != nil {
		t.Fatal(err)
	}
	for _, m := range needed.Require {
		name := path.Base(regexp.MustCompile(`/v\d+$`).ReplaceAllString(m.Path, ""))
		if !m.Indirect && !strings.Contains(modules, name) {
			t.Errorf("ARCHITECTURE.md does not say what %s is for", m.Path)
		}
	}
}
