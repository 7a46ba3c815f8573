package integration

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"go.yaml.in/yaml/v3"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// nfsTimeout bounds the start of the NFS server on a busy machine.
const nfsTimeout = 3 * time.Minute

// buildNFSImage builds the Dockerfile of deploy/nfs, and returns the name of the image.
func buildNFSImage(t *testing.T) string {
	need(t, "docker", "debootstrap")
	image := "localhost/localsnap-nfs:" + uuid.NewString()
	if _, err := run(testContext(t, 30*time.Minute), "", absolute(t, "kubernetes/nfs-image"), image, t.TempDir()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { exec.Command("docker", "rmi", image).Run() })
	return image
}

// unpackNFSClient returns a directory with the files of Debian's NFS client. Installing them would start servers.
func unpackNFSClient(t *testing.T) string {
	const script = `apt-get -qq download -o APT::Sandbox::User=root nfs-common \
		$(apt-get install --simulate --no-install-recommends nfs-common | awk '/^Inst lib/ {print $2}')
		for package in *.deb; do dpkg-deb -x "$package" .; done`
	dir := t.TempDir()
	if _, err := run(t.Context(), dir, "sh", "-ec", script); err != nil {
		t.Fatal(err)
	}
	return dir
}

// testNFSContainer runs the command and the readiness probe of deploy/nfs/server.yaml in Docker.
func testNFSContainer(t *testing.T, image string) {
	recipe := readNFSRecipe(t, image)

	t.Run("ready until the file system fails", func(t *testing.T) {
		volume := mountScratch(t, "ext4")
		server := recipe.start(t, volume)
		polltest.AwaitWithin(t, nfsTimeout, "readiness", server.ready)
		if log := server.log(); strings.Contains(log, "warning: the claim") {
			t.Errorf("the server warns of ext4:\n%s", log)
		}
		mustRun(t, "mount", "-o", "remount,abort", volume) // as after an I/O error
		if server.ready() {
			t.Error("the server is ready on a file system that has failed")
		}
	})
	t.Run("warns of xfs", func(t *testing.T) {
		server := recipe.start(t, mountScratch(t, "xfs"))
		polltest.AwaitWithin(t, nfsTimeout, "readiness", server.ready)
		server.awaitLog("warning: the claim nfs has xfs")
	})
	t.Run("not ready without its export", func(t *testing.T) {
		volume := mountScratch(t, "ext4")
		mustRun(t, "ln", "-s", "lost+found", filepath.Join(volume, "files")) // the server exports no link
		server := recipe.start(t, volume)
		server.awaitLog("NFS SERVER INITIALIZED")
		if server.ready() {
			t.Errorf("the server is ready:\n%s", server.log())
		}
	})
	t.Run("refuses a wrong configuration", func(t *testing.T) {
		wrong := recipe
		wrong.config = strings.Replace(recipe.config, "Name = VFS", "Name = none", 1)
		wrong.start(t, t.TempDir()).wantExit("Fatal errors")
	})
	t.Run("refuses to run without its capability", func(t *testing.T) {
		weak := recipe
		weak.capabilities = nil
		weak.start(t, t.TempDir()).wantExit("capability DAC_READ_SEARCH")
	})
	for version, want := range map[string]string{"4.3": "too old", "6.5": "too old", "9.2": "too old", "": "too old", "10.0": "started"} {
		t.Run("version "+version, func(t *testing.T) {
			program := filepath.Join(t.TempDir(), "ganesha.nfsd")
			script := fmt.Sprintf("#!/bin/sh\n[ $1 = -v ] && echo 'NFS-Ganesha Release = V%s' && exit\necho started; exit 1\n", version)
			if err := os.WriteFile(program, []byte(script), 0o755); err != nil {
				t.Fatal(err)
			}
			recipe.start(t, t.TempDir(), "--volume", program+":/usr/bin/ganesha.nfsd").wantExit(want)
		})
	}
}

// mountScratch mounts a new file system until the test ends, and returns its directory.
func mountScratch(t *testing.T, kind string) string {
	file, dir := filepath.Join(t.TempDir(), "image"), t.TempDir()
	mustRun(t, "truncate", "-s", "400M", file)
	mustRun(t, "mkfs."+kind, "-q", file)
	mustRun(t, "mount", "-o", "loop", file, dir)
	t.Cleanup(func() {
		if _, err := run(context.Background(), "", "umount", dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// nfsRecipe holds the parts of server.yaml that a container needs.
type nfsRecipe struct {
	image, config                string
	command, probe, capabilities []string
}

func readNFSRecipe(t *testing.T, image string) nfsRecipe {
	file, err := os.Open("../deploy/nfs/server.yaml")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	type container struct {
		Command  []string
		Probe    struct{ Exec struct{ Command []string } }     `yaml:"readinessProbe"`
		Security struct{ Capabilities struct{ Add []string } } `yaml:"securityContext"`
	}
	var objects struct { // each object of the file adds its fields
		Data map[string]string
		Spec struct {
			Template struct {
				Spec struct{ Containers []container }
			}
		}
	}
	for decoder := yaml.NewDecoder(file); len(objects.Spec.Template.Spec.Containers) == 0; {
		if err := decoder.Decode(&objects); err != nil {
			t.Fatal(err)
		}
	}
	server := objects.Spec.Template.Spec.Containers[0]
	return nfsRecipe{
		image: image, config: strings.Replace(objects.Data["ganesha.conf"], "CLIENTS", "127.0.0.1", 1),
		command: server.Command, probe: server.Probe.Exec.Command, capabilities: server.Security.Capabilities.Add,
	}
}

// nfsServer is a container without a network.
type nfsServer struct {
	t     *testing.T
	name  string
	probe []string
}

// start runs the recipe on a directory until the test ends. options are for docker run.
func (r nfsRecipe) start(t *testing.T, volume string, options ...string) nfsServer {
	config := t.TempDir()
	if err := os.WriteFile(filepath.Join(config, "ganesha.conf"), []byte(r.config), 0o644); err != nil {
		t.Fatal(err)
	}
	s := nfsServer{t, "localsnap-nfs-" + uuid.NewString(), r.probe}
	args := []string{"run", "--detach", "--name", s.name, "--network", "none", "--volume", volume + ":/volume", "--volume", config + ":/config"}
	args = append(args, "--security-opt", "seccomp=unconfined") // as in a pod; Docker 20.10 would forbid name_to_handle_at
	for _, capability := range r.capabilities {
		args = append(args, "--cap-add", capability)
	}
	t.Cleanup(func() { exec.Command("docker", "rm", "--force", s.name).Run() })
	mustRun(t, "docker", slices.Concat(args, options, []string{r.image}, r.command)...)
	return s
}

func (s nfsServer) ready() bool {
	_, err := run(s.t.Context(), "", "docker", append([]string{"exec", s.name}, s.probe...)...)
	return err == nil
}

func (s nfsServer) log() string {
	log, err := run(s.t.Context(), "", "docker", "logs", s.name)
	if err != nil {
		s.t.Fatal(err)
	}
	return log
}

func (s nfsServer) awaitLog(text string) {
	s.t.Helper()
	polltest.AwaitWithin(s.t, nfsTimeout, text+" in the log", func() bool { return strings.Contains(s.log(), text) })
}

// wantExit checks that the container fails with a message.
func (s nfsServer) wantExit(message string) {
	s.t.Helper()
	code, err := run(testContext(s.t, nfsTimeout), "", "docker", "wait", s.name)
	if log := s.log(); err != nil || code == "0\n" || !strings.Contains(log, message) {
		s.t.Errorf("exit code %q (%v), want a failure with %q:\n%s", code, err, message, log)
	}
}
