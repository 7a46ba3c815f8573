package main

import (
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"time"
)

// archiveSocket is where the balancer reaches an archiveStore, in the cluster's directory.
const archiveSocket = "archives.sock"

// An archiveStore is a directory that serves GET and PUT, like the cache service of a CI system. It has no replicas.
type archiveStore string

// serveArchives serves the archives of a cluster's directory until stop is called.
func serveArchives(dir string) (stop func() error, err error) {
	socket := filepath.Join(dir, archiveSocket)
	os.Remove(socket) // a killed run may have left it
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return nil, err
	}

	server := &http.Server{Handler: archiveStore(dir), ReadHeaderTimeout: time.Minute}
	go server.Serve(listener) // a job reports a failure
	return server.Close, nil
}

func (s archiveStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name := filepath.Join(string(s), path.Base(r.URL.Path)+".tar.zst")
	if r.Method != http.MethodPut {
		http.ServeFile(w, r, name)
	} else if err := writeDurably(name, r.Body); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

func writeDurably(name string, from io.Reader) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, from)
	return errors.Join(err, f.Sync(), f.Close())
}

// curl uses HTTP/1.1, because the windows of HTTP/2 would limit the rate at a distance.
const curl = "curl --fail --silent --show-error --http1.1 --cacert \"$SSL_CERT_FILE\" -H Expect: "

// restoreArchive returns a script that unpacks an archive into the working directory while it downloads it.
func restoreArchive(name string) string {
	return curl + `"$LOCALSNAP_SERVERS/archives/` + name + `" | zstd -d | tar -x`
}

// saveArchive returns a script that uploads the working directory while it compresses it, on all cores.
func saveArchive(name string) string {
	return `tar -c . | zstd -T0 | ` + curl + `-T - "$LOCALSNAP_SERVERS/archives/` + name + `"`
}
