package backup

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// manualScript returns the shell script from the section "Without localsnap" of docs/protect/restore.md, as a
// command that restores a manifest in dir to image.
func manualScript(t *testing.T, dir, manifest, image string, env ...string) *exec.Cmd {
	t.Helper()
	testneed.Programs(t, "zstd")
	manual, err := os.ReadFile("../../../docs/protect/restore.md")
	check(t, err)
	script := regexp.MustCompile("(?s)```sh\n(piece\\(\\).*?)```").FindSubmatch(manual)
	if script == nil {
		t.Fatal("docs/protect/restore.md has no restore script")
	}
	shell := exec.Command("bash", "-c", string(script[1])) // no -e: users paste it into a plain shell
	shell.Dir, shell.Env = dir, append(append(os.Environ(), "key=", "backup="+manifest, "image="+image), env...)
	return shell
}

func TestRestoreByShell(t *testing.T) {
	t.Parallel()
	text, err := NewKey()
	check(t, err)
	key, err := ParseKey(text)
	check(t, err)
	for name, key := range map[string]*Key{"plain": nil, "encrypted": key} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir, image, keyFile := t.TempDir(), filepath.Join(t.TempDir(), "image"), ""
			if key != nil {
				testneed.Programs(t, "age")
				keyFile = image + ".key"
				check(t, os.WriteFile(keyFile, []byte(text), 0o600))
			}
			r, v := openDir(t, dir, key), newVolume("db", 2)
			v.write(3, 1200)
			v.write(regionBlocks+9, 2)
			create(t, r, v)
			for i := range 20 {
				v.write(50*i, 1)
			}
			delete(v.now, 700)
			if out, err := manualScript(t, dir, r.object(backups, create(t, r, v)), image, "key="+keyFile).CombinedOutput(); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
			f, err := os.Open(image)
			check(t, err)
			defer f.Close()
			if info, err := f.Stat(); err != nil || info.Size() != v.size {
				t.Fatalf("image: %v, %v; want %d bytes", info, err, v.size)
			}
			got, want := make([]byte, blockSize), make([]byte, blockSize)
			for _, first := range []int{0, regionBlocks} {
				for at := first; at < first+1300; at++ {
					fill(want, v.now[at])
					if _, err := f.ReadAt(got, int64(at)*blockSize); err != nil || !bytes.Equal(got, want) {
						t.Fatalf("block %d differs (read error: %v)", at, err)
					}
				}
			}
		})
	}
}

// The script must fail, and leave no image, whenever it cannot produce the right one.
func TestRestoreByShellFails(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"missing piece", "wrong piece", "missing list", "empty manifest", "wrong directory", "existing image"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			dir, out := t.TempDir(), t.TempDir()
			r, v := openDir(t, dir, nil), newVolume("db", 1)
			other, b := rewrite(t, r, v), rewrite(t, r, v)
			manifest, piece := filepath.Join(dir, r.object(backups, b)), filepath.Join(dir, pieceOf(t, r, b, 0))
			image, files := filepath.Join(out, "image"), 0
			switch fault {
			case "missing piece":
				check(t, os.Remove(piece))
			case "wrong piece":
				check(t, os.Rename(filepath.Join(dir, pieceOf(t, r, other, 0)), piece))
			case "missing list":
				check(t, os.Remove(filepath.Join(dir, pieceObject(b.lists[0].name))))
			case "empty manifest":
				check(t, os.Truncate(manifest, 0))
			case "wrong directory":
				dir = t.TempDir()
			case "existing image":
				files = 1
				check(t, os.WriteFile(image, []byte("old"), 0o600))
			}
			output, err := manualScript(t, dir, manifest, image).CombinedOutput()
			left, _ := os.ReadDir(out)
			if _, failed := errors.AsType[*exec.ExitError](err); !failed || len(left) != files {
				t.Errorf("got error %v and files %v; want a failure and %d files\n%s", err, left, files, output)
			}
		})
	}
}
