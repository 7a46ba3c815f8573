package integration

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// flipChunkKeys flips the lowest bit in the key of each chunk in a chunkserver's index.db. If all
// indices are even, the keys stay in order.
func flipChunkKeys(t *testing.T, dir string) {
	db, err := bbolt.Open(filepath.Join(dir, "index.db"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bbolt.Tx) (err error) {
		chunks, values := tx.Bucket([]byte("chunks")), make(map[[12]byte][]byte)
		err = chunks.ForEach(func(key, value []byte) error {
			if len(key) == 12 {
				values[[12]byte(key)] = bytes.Clone(value)
			}
			return nil
		})
		for key, value := range values {
			flipped := key
			flipped[11] ^= 1
			err = errors.Join(err, chunks.Delete(key[:]), chunks.Put(flipped[:], value))
		}
		return err
	})
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
}

// writeEvenChunks writes to the start of 16 chunks of a volume, and returns the commands for qemu-io that
// verify it.
func (c *Cluster) writeEvenChunks(t *testing.T, volume string) (verify []string) {
	c.must(t, "volume", "create", volume, "1G")
	write := []string{c.Image(volume)}
	for i := range 16 {
		where := fmt.Sprintf("-P %d %dM 4k", i+1, 32*i)
		write, verify = append(write, "-c", "write "+where), append(verify, "-c", "read "+where)
	}
	mustRun(t, "qemu-io", write...)
	return verify
}

func mustRun(t *testing.T, tool string, args ...string) {
	t.Helper()
	if _, err := run(testContext(t, 2*time.Minute), "", tool, args...); err != nil {
		t.Fatal(err)
	}
}

func (c *Cluster) mustStop(t *testing.T) {
	t.Helper()
	if _, err := c.Stop(); err != nil {
		t.Fatal(err)
	}
}

// A backup is complete although a primary's list of chunks is corrupt. The chunkserver rebuilds its
// database and gets the chunks back by itself.
func TestBackupFromCorruptReplica(t *testing.T) {
	t.Parallel()
	needTools(t)
	dir, repository := t.TempDir(), t.TempDir()
	c := start(t, dir)
	verify := c.writeEvenChunks(t, "/db")
	c.mustStop(t)
	flipChunkKeys(t, filepath.Join(c.dir, "chunkserver1"))
	c = start(t, dir)
	c.must(t, "backup", "create", "/db", repository, "--init")
	c.must(t, "backup", "restore", repository, "/db", "/copy")
	mustRun(t, "qemu-io", append(verify, c.Image("/copy"))...)
	err := wait(testContext(t, 2*time.Minute), "identical replicas", func() (bool, error) {
		return c.command(t.Context(), "copyset", "verify").Run() == nil, nil
	})
	if log, _ := os.ReadFile(c.log); err != nil || !strings.Contains(string(log), "database rebuilt") {
		t.Errorf("%v\n%s", err, Tail(c.log))
	}
}

// A chunkserver starts on an XFS whose last byte and inode another program has taken.
func TestStartOnFullXFS(t *testing.T) {
	t.Parallel()
	need(t, "mkfs.xfs", "mount", "qemu-io")
	testneed.Root(t)
	if !isolate(t) {
		return
	}
	dir, image := t.TempDir(), filepath.Join(t.TempDir(), "image")
	drive := filepath.Join(dir, "data", "chunkserver1")
	script := `mkdir -p "$1" && truncate -s 3G "$0" && mkfs.xfs -q "$0" && mount -o loop "$0" "$1"`
	mustRun(t, "sh", "-c", script, image, drive)
	t.Cleanup(func() { exec.Command("umount", drive).Run() })
	c := start(t, dir)
	verify := c.writeEvenChunks(t, "/db")
	c.mustStop(t)
	script = `cd "$0"; i=0; for size in 1G 64M 4M 256K 16K 4K; do while fallocate -l $size other$((i += 1)); do :; done; done
		while touch other$((i += 1)); do :; done`
	mustRun(t, "bash", "-c", script, drive)
	c = start(t, dir)
	mustRun(t, "qemu-io", append(verify, c.Image("/db"))...)
	mustRun(t, "sh", "-c", `find "$0" -name 'other*' -delete`, drive)
	err := wait(testContext(t, time.Minute), "the admin socket", func() (bool, error) {
		_, err := os.Stat(filepath.Join(drive, "admin.sock"))
		return err == nil, nil
	})
	if err != nil {
		t.Errorf("%v\n%s", err, Tail(c.log))
	}
}
