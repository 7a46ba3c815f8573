package disklogin

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/internal/durable"
)

// These files are in the disk's directory, beside its token and its copy of the directory of --tls.
const (
	proxyFile       = "proxy.json"
	authoritiesFile = "authorities.pem" // a copy of SSL_CERT_FILE
)

// certificateFiles are the files that a user needs from the directory of --tls.
var certificateFiles = []string{login.CAFile, "client-cert.pem", "client-key.pem", "revoked", "revoked-keys"}

// A fileCopy is the content of an original, with the path of its copy.
type fileCopy struct {
	path    string
	content []byte
}

// readCertificates returns the disk's certificates, keys and revocation lists whose originals are readable.
func readCertificates(r disk.Remote) (found []fileCopy) {
	add := func(original, name string) {
		content, err := os.ReadFile(original)
		beingWritten := filepath.Ext(name) == ".pem" && len(content) == 0
		if err == nil && !beingWritten {
			found = append(found, fileCopy{filepath.Join(r.Dir, name), content})
		}
	}

	if r.SSLCertFile != "" {
		add(r.SSLCertFile, authoritiesFile)
	}
	if r.TLS != "" {
		for _, name := range certificateFiles {
			add(filepath.Join(r.TLS, name), name)
		}
	}
	return found
}

// removeOldCertificates removes the copies from an earlier attach that the present directory of --tls does not have.
func removeOldCertificates(r disk.Remote) error {
	if r.TLS == "" || !exists(filepath.Join(r.TLS, login.CAFile)) { // the copies are all that is left
		return nil
	}

	for _, name := range certificateFiles {
		if _, err := os.Stat(filepath.Join(r.TLS, name)); !errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := os.RemoveAll(filepath.Join(r.Dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// writeCopy atomically replaces a file with one of mode 0600, unless it has that content. A relay and a command may
// write at the same time, so each has its own temporary file.
func writeCopy(path string, content []byte) error {
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, content) {
		return nil
	}

	f, err := os.CreateTemp(filepath.Dir(path), "copy-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())

	_, err = f.Write(content)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return durable.Replace(f.Name(), path)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
