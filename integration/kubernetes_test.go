package integration

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"
)

var withKubernetes = flag.Bool("kubernetes", false, "test the Helm chart and deploy/kubernetes with a real Kubernetes; the first run builds it")

// kubernetesLimit bounds the test, without the build.
const kubernetesLimit = time.Hour

// TestKubernetes runs a Kubernetes with up to four kubelets in its own namespaces. The setup
// is in kubernetes/cluster and the checks are in kubernetes/job.
func TestKubernetes(t *testing.T) {
	if !*withKubernetes {
		t.Skip("runs with make test-kubernetes")
	}
	programs := prepareKubernetes(t)
	compareWithHelm(t, filepath.Join(programs, "helm"))
	if t.Failed() {
		return
	}
	runKubernetes(t, programs)
}

// prepareKubernetes checks what the cluster script needs, and returns the directory of the Kubernetes and Helm binaries.
func prepareKubernetes(t *testing.T) string {
	need(t, "docker", "etcd", "containerd", "ctr", "runc", "busybox", "openssl", "unshare", "ip", "nbdfuse", "qemu-nbd", "mkfs.xfs", "dnsmasq", "curl", "pgrep")
	if os.Getuid() != 0 {
		t.Fatal("-kubernetes needs root")
	}
	programs, err := buildKubernetes(t)
	if err != nil {
		t.Fatal(err)
	}
	return programs
}

// runKubernetes runs the cluster script with further environment variables, and fails unless it completes its job.
func runKubernetes(t *testing.T, programs string, env ...string) {
	const snapshotAPI = "github.com/kubernetes-csi/external-snapshotter/client/v8"
	if _, err := run(t.Context(), "kubernetes", "go", "mod", "download", snapshotAPI); err != nil {
		t.Fatal(err)
	}
	module, err := run(t.Context(), "kubernetes", "go", "list", "-m", "-f", "{{.Dir}}", snapshotAPI)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	image := filepath.Join(dir, "image")
	if _, err := run(t.Context(), dir, absolute(t, "../deploy/release/image"), image, "localhost/localsnap:test", runtime.GOARCH, binary); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), kubernetesLimit)
	defer cancel()
	cluster := exec.CommandContext(ctx, "unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", "cluster")
	cluster.Dir = "kubernetes"
	cluster.Env = append(os.Environ(), "DIR="+filepath.Join(dir, "cluster"), "PROGRAMS="+programs, "IMAGE="+image,
		"RESOURCES="+strings.TrimSpace(module)+"/config/crd", "PATH="+filepath.Dir(binary)+":"+os.Getenv("PATH"))
	cluster.Env = append(cluster.Env, env...)
	said, err := cluster.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cluster.Stderr = cluster.Stdout
	if err := cluster.Start(); err != nil {
		t.Fatal(err)
	}
	ended := false
	for lines := bufio.NewScanner(said); lines.Scan(); {
		t.Log(lines.Text())
		if strings.Contains(lines.Text(), " FAIL ") {
			t.Fail()
		}
		ended = ended || strings.HasSuffix(lines.Text(), "== the end")
	}
	if err := cluster.Wait(); err != nil || !ended {
		t.Errorf("the cluster script did not finish: %v, %v", err, context.Cause(ctx))
	}
	// Remove the cgroups of containers that were killed with their nodes.
	exec.Command("find", "/sys/fs/cgroup", "-depth", "-type", "d", "-path", "*/k8s.io*", "-exec", "rmdir", "{}", "+").Run()
	if t.Failed() {
		logs, _ := filepath.Glob(filepath.Join(dir, "cluster", "*.log"))
		for _, log := range logs {
			t.Logf("%s:\n%s", filepath.Base(log), Tail(log))
		}
	}
}

// buildKubernetes returns the directory of the Kubernetes and Helm binaries, which it builds once and caches.
func buildKubernetes(t *testing.T) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	versions, err := os.ReadFile("kubernetes/go.mod")
	if err != nil {
		return "", err
	}
	sum := sha256.Sum256(versions)
	programs := filepath.Join(cache, "localsnap", "kubernetes-"+hex.EncodeToString(sum[:6]))
	if _, err := os.Stat(programs); err == nil {
		return programs, nil
	}
	t.Log("building Kubernetes into", programs)
	if err := compileKubernetes([]string{"build"}, programs+".new/", "tool"); err != nil {
		return "", err
	}
	return programs, os.Rename(programs+".new", programs)
}

// compileKubernetes runs a go command that builds packages of the module in kubernetes. All get the
// same flags, so that they share the build cache.
func compileKubernetes(command []string, output, packages string) error {
	const release = "k8s.io/component-base/version.git"
	// Inlining and debug information would only lengthen the build. The standard library keeps its cached form.
	build := exec.Command("go", append(command, "-gcflags=all=-l -dwarf=false", "-gcflags=std=",
		"-ldflags", "-s -w -X "+release+"Version=v1.37.2 -X "+release+"Major=1 -X "+release+"Minor=37", "-o", output, packages)...)
	build.Dir, build.Env = "kubernetes", append(os.Environ(), "CGO_ENABLED=0", "GOGC=800")
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build Kubernetes: %w\n%s", err, out)
	}
	return nil
}
