package transport

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Linux distributions store their authorities in these places, which crypto/x509 searches too.
var (
	systemBundles = []string{
		"/etc/ssl/certs/ca-certificates.crt",
		"/etc/pki/tls/certs/ca-bundle.crt",
		"/etc/ssl/ca-bundle.pem",
		"/etc/pki/tls/cacert.pem",
		"/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
		"/etc/ssl/cert.pem",
	}
	systemDirs = []string{"/etc/ssl/certs", "/etc/pki/tls/certs"}
)

// Authorities locates the system's certificate authorities. An empty field means the distribution's places.
type Authorities struct {
	File string // as in SSL_CERT_FILE
	Dirs string // as in SSL_CERT_DIR
}

// AuthoritiesFromEnvironment returns the places in SSL_CERT_FILE and SSL_CERT_DIR.
func AuthoritiesFromEnvironment() Authorities {
	return Authorities{File: os.Getenv("SSL_CERT_FILE"), Dirs: os.Getenv("SSL_CERT_DIR")}
}

// TLS returns settings that trust the authorities as they are now. Package crypto/x509 reads them only once, so a
// relay would never accept a balancer's new authority.
func (a Authorities) TLS(host string) *tls.Config {
	config := &tls.Config{ServerName: host} // without RootCAs, it uses the program's built-in authorities
	roots := x509.NewCertPool()

	for _, file := range slices.Concat(a.bundle(), a.filesInDirs()) {
		text, _ := os.ReadFile(file) // the handshake reports a missing authority
		if roots.AppendCertsFromPEM(text) {
			config.RootCAs = roots
		}
	}
	return config
}

// bundle returns the file with many authorities, if there is one.
func (a Authorities) bundle() []string {
	if a.File != "" {
		return []string{a.File}
	}
	for _, file := range systemBundles {
		if _, err := os.Stat(file); err == nil {
			return []string{file}
		}
	}
	return nil
}

func (a Authorities) filesInDirs() (files []string) {
	dirs := systemDirs
	if a.Dirs != "" {
		dirs = filepath.SplitList(a.Dirs)
	}

	for _, dir := range dirs {
		entries, _ := os.ReadDir(dir) // each distribution has only some of them
		for _, entry := range entries {
			file := filepath.Join(dir, entry.Name())
			target, err := os.Readlink(file)
			if isAlias := err == nil && !strings.Contains(target, "/"); !isAlias {
				files = append(files, file)
			}
		}
	}
	return files
}
