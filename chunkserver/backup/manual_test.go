package backup

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/backup/place"
)

// What docs/backup.md shows restores a backup without this program.
func TestRestoreByShell(t *testing.T) {
	t.Parallel()
	manual, err := os.ReadFile("../../docs/backup.md")
	if err != nil {
		t.Fatal(err)
	}
	script := regexp.MustCompile("(?s)```sh\n(piece\\(\\).*?)```").FindSubmatch(manual)
	if script == nil {
		t.Fatal("the manual doesn't say how")
	}
	dir := t.TempDir()
	at, err := place.Open(dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	r, v := open(t, at, nil), newVolume("db", 2)
	v.write(3, 1200)
	v.write(regionBlocks+9, 2)
	create(t, r, v)
	for i := range 20 {
		v.write(50*i, 1)
	}
	delete(v.now, 700)
	b := create(t, r, v)
	image := filepath.Join(t.TempDir(), "image")
	shell := exec.Command("bash", "-euo", "pipefail", "-c", string(script[1]))
	shell.Dir, shell.Env = dir, append(os.Environ(), "backup="+r.object(backups, b), "image="+image)
	if out, err := shell.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	f, err := os.Open(image)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || info.Size() != v.size {
		t.Fatalf("%v, %v", info, err)
	}
	got, want := make([]byte, blockSize), make([]byte, blockSize)
	for _, first := range []int{0, regionBlocks} {
		for at := first; at < first+1300; at++ {
			fill(want, v.now[at])
			if _, err := f.ReadAt(got, int64(at)*blockSize); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("block %d is not as it was, %v", at, err)
			}
		}
	}
}
