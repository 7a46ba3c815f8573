// Package bundle writes the archive that accompanies a bug report.
//
// Two layers keep secrets out. First, every source has an allow-list: of API actions and their text
// fields, of settings, and of log attributes. Second, the text that remains passes a [scrubber], because
// errors and events can quote anything. No part reads a volume, and none copies a file or an environment.
package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Reveals tells the user what a bundle contains, and what it does not.
const Reveals = `The bundle contains no keys, tokens, credentials, labels or volume data. It does reveal the names of volumes,
snapshots, users, hosts and backup repositories, network addresses, and the serial numbers of drives.`

// maxPart is the size in bytes at which a part is cut off.
const maxPart = 4 << 20

// Part is one file of a bundle.
type Part struct {
	name, about string
	timeout     time.Duration

	// collect may return content together with an error.
	collect func(context.Context) (content, error)
}

// content returns the text of a part. It is called after all parts were collected, when the secrets are known.
type content func(*scrubber) string

// result is the outcome of Part.collect.
type result struct {
	content content
	err     error
}

// run collects the part. It abandons a collection that ignores its deadline, as a system call on a dead drive does.
func (p Part) run(ctx context.Context) result {
	late := fmt.Errorf("no result within %v", p.timeout)
	ctx, cancel := context.WithTimeoutCause(ctx, p.timeout, late)
	defer cancel()
	done := make(chan result, 1)
	go func() {
		c, err := p.collect(ctx)
		done <- result{c, err}
	}()
	select {
	case r := <-done:
		return r
	case <-time.After(p.timeout + p.timeout/10): // a part that heeds the deadline returns a better error
		return result{err: late}
	}
}

// Write collects the parts concurrently, and writes them with an index to a new tar.gz file of mode 0600.
// A part that fails does not stop the others: Write notes the failure in the index, and returns the part's name.
func Write(ctx context.Context, path string, secrets *Secrets, parts []Part) (incomplete []string, err error) {
	if err := checkVacant(path); err != nil {
		return nil, err
	}
	began := time.Now()
	results := make([]result, len(parts))
	var all sync.WaitGroup
	for i, p := range parts {
		all.Go(func() { results[i] = p.run(ctx) })
	}
	all.Wait()
	if ctx.Err() != nil {
		return nil, fmt.Errorf("%s was not written: %w", path, context.Cause(ctx))
	}

	s := secrets.scrubber()
	index := fmt.Sprintf("This bundle of localsnap was collected at %s.\n\n%s\n\n", began.UTC().Format(time.RFC3339), Reveals)
	var files []file
	for i, p := range parts {
		text, err := results[i].render(s)
		if text != "" {
			files = append(files, file{p.name, text})
		}
		index += fmt.Sprintf("%-20s %s\n", p.name, p.about)
		if err != nil {
			incomplete = append(incomplete, p.name)
			for line := range strings.SplitSeq(s.text(err.Error()), "\n") {
				index += fmt.Sprintf("    FAILED: %.500s\n", line)
			}
		}
	}
	archive, err := pack(append([]file{{"index.txt", index}}, files...), began)
	if err != nil {
		return nil, err
	}
	return incomplete, create(path, archive)
}

// render returns the part's text. It scrubs before it cuts, because half a secret would match no pattern.
func (r result) render(s *scrubber) (string, error) {
	if r.content == nil {
		return "", r.err
	}
	text := r.content(s)
	if len(text) > maxPart {
		return text[:maxPart], errors.Join(r.err, errCut)
	}
	return text, r.err
}

var errCut = fmt.Errorf("cut off at %d MiB", maxPart>>20)

type file struct{ name, text string }

// pack returns a tar.gz archive with the files in one directory.
func pack(files []file, modified time.Time) ([]byte, error) {
	var archive bytes.Buffer
	zipped := gzip.NewWriter(&archive)
	w := tar.NewWriter(zipped)
	for _, f := range files {
		header := &tar.Header{Name: "localsnap-bundle/" + f.name, Mode: 0o600, Size: int64(len(f.text)), ModTime: modified.Truncate(time.Second)}
		if err := w.WriteHeader(header); err != nil {
			return nil, err
		}
		if _, err := w.Write([]byte(f.text)); err != nil {
			return nil, err
		}
	}
	err := errors.Join(w.Close(), zipped.Close())
	return archive.Bytes(), err
}

// checkVacant returns an error unless a file can be created at path.
func checkVacant(path string) error {
	_, err := os.Lstat(path)
	if err == nil {
		return fmt.Errorf("%s already exists: remove it, or choose another name", path)
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = unix.Access(filepath.Dir(path), unix.W_OK)
	}
	if err != nil {
		return fmt.Errorf("cannot create %s: %w", path, err)
	}
	return nil
}

// create writes a file that gets its name only when it is complete, and only if the name is still free.
func create(path string, data []byte) error {
	f, err := os.CreateTemp(filepath.Dir(path), ".localsnap-bundle-*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(data)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if unix.Renameat2(unix.AT_FDCWD, f.Name(), unix.AT_FDCWD, path, unix.RENAME_NOREPLACE) == nil {
		return nil
	}
	if err := checkVacant(path); err != nil {
		return err
	}
	return os.Link(f.Name(), path) // the file system lacks the flag, as NFS does
}
