package fsm

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestPackageCommentMapsAllFiles(t *testing.T) {
	t.Parallel()
	doc, err := os.ReadFile("doc.go")
	must(err)
	subjects := map[string]string{}
	for _, row := range regexp.MustCompile(`(?m)^//   - ([\w ]+): (.*\.go)$`).FindAllStringSubmatch(string(doc), -1) {
		for file := range strings.SplitSeq(row[2], ", ") {
			subjects[file] = row[1]
		}
	}

	files, err := filepath.Glob("*.go")
	must(err)
	for _, file := range files {
		exempt := file == "doc.go" || strings.HasSuffix(file, "_test.go")
		if !exempt && subjects[file] == "" {
			t.Errorf("add %s to the list of files in doc.go", file)
		}
	}

	for file, subject := range subjects {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Errorf("doc.go lists %s: %v", file, err)
		}
		mayImport := subject == "Storage" || file == "fsm.go"
		if !mayImport && bytes.Contains(source, []byte(`"go.etcd.io/bbolt"`)) {
			t.Errorf("%s imports bbolt: use the functions of record.go instead", file)
		}
	}
}
