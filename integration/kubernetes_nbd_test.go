package integration

import (
	"os"
	"testing"
)

// TestKubernetesNBD runs a kubelet in a virtual machine, whose kernel has nbd and dm-crypt.
// The checks are in kubernetes/nbd.
func TestKubernetesNBD(t *testing.T) {
	if !*withKubernetes || os.Getenv("PARTS") != "" {
		t.Skip("runs with make test-kubernetes, unless PARTS is set")
	}
	programs := prepareKubernetes(t)
	runKubernetes(t, programs, "NODES=1", "JOB="+absolute(t, "kubernetes/nbd"), "GUEST="+buildGuest(t, newestSuite), "NFS_PACKAGES="+unpackNFS(t))
}

// unpackNFS returns a directory with the files of Debian's NFS server and client. Installing them would start servers.
func unpackNFS(t *testing.T) string {
	const script = `apt-get -qq download -o APT::Sandbox::User=root libnfsidmap1 nfs-common nfs-ganesha nfs-ganesha-vfs \
		$(apt-get install --simulate --no-install-recommends nfs-ganesha-vfs | awk '/^Inst lib/ {print $2}')
		for package in *.deb; do dpkg-deb -x "$package" .; done`
	dir := t.TempDir()
	if _, err := run(t.Context(), dir, "sh", "-ec", script); err != nil {
		t.Fatal(err)
	}
	return dir
}
