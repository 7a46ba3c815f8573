package backup

import (
	"errors"
	"flag"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

var versitygw = flag.String("versitygw", "", "program of a real S3 server, which make test-s3 builds")

// server runs versitygw on a directory that contains the bucket "bucket".
type server struct {
	t       *testing.T
	dir     string
	address string
	process *exec.Cmd
}

func (s *server) start() {
	s.t.Helper()
	s.process = exec.Command(*versitygw, "--port", s.address, "posix", "--sidecar", filepath.Join(filepath.Dir(s.dir), "attributes"), s.dir)
	s.process.Env = append(os.Environ(), "ROOT_ACCESS_KEY=key", "ROOT_SECRET_KEY=secret")
	s.process.Stderr = os.Stderr
	if err := s.process.Start(); err != nil {
		s.t.Fatal(err)
	}
	polltest.Await(s.t, "the S3 server to listen", func() bool {
		conn, err := net.Dial("tcp", s.address)
		return err == nil && conn.Close() == nil
	})
}

func (s *server) kill() {
	s.process.Process.Kill()
	s.process.Wait()
}

// open opens a folder of the bucket with the given secret key.
func (s *server) open(folder, secret string) place.Backend {
	s.t.Helper()
	p, err := place.Open("s3://bucket/"+folder, func(name string) string {
		return map[string]string{
			"AWS_ENDPOINT_URL": "http://" + s.address, "AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": secret,
			"AWS_REGION": "us-east-1", "AWS_EC2_METADATA_DISABLED": "true",
		}[name]
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return p
}

// A real S3 server passes the conformance test, and a backup survives its restart.
func TestRealS3(t *testing.T) {
	if *versitygw == "" {
		t.Skip("make test-s3 runs this")
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &server{t: t, dir: filepath.Join(t.TempDir(), "s3"), address: l.Addr().String()}
	if err := errors.Join(l.Close(), os.MkdirAll(filepath.Join(s.dir, "bucket"), 0o700), os.Mkdir(filepath.Join(filepath.Dir(s.dir), "attributes"), 0o700)); err != nil {
		t.Fatal(err)
	}
	s.start()
	t.Cleanup(func() { s.kill() })
	placetest.Run(t, s.open("tests", "secret"))
	if err := s.open("tests", "wrong").Put(t.Context(), "x", nil); !errors.Is(err, place.ErrDenied) {
		t.Errorf("a wrong secret: %v", err)
	}

	r, v := open(t, place.Patient(s.open("backups", "secret"), patience, slog.Default()), nil), newVolume("db", 1)
	v.write(0, 20*pieceBlocks)
	reads := 0
	var mu sync.Mutex
	v.onAll = func() {
		mu.Lock()
		defer mu.Unlock()
		reads++
		if reads == 10 { // while others are being sent
			s.kill()
			time.AfterFunc(time.Second, s.start)
		}
	}
	create(t, r, v)
	v.write(5, 5)
	create(t, r, v)
	wantIntact(t, r, v)
	if _, err := r.Prune(t.Context(), keepLast(1)); err != nil {
		t.Error(err)
	}
	if found, err := r.Verify(t.Context(), new(Work)); err != nil || found.Damaged > 0 || found.Backups != 1 {
		t.Errorf("verify: %+v, %v", found, err)
	}
}
