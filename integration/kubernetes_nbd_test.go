package integration

import (
	"os"
	"path/filepath"
	"testing"
)

// TestKubernetesNBD runs a kubelet in a virtual machine, whose kernel has nbd, dm-crypt and an NFS client.
// The checks are in kubernetes/nbd. It also tests the container of the NFS recipe, whose image takes minutes to build.
func TestKubernetesNBD(t *testing.T) {
	if !*withKubernetes || os.Getenv("PARTS") != "" {
		t.Skip("runs with make test-kubernetes, unless PARTS is set")
	}
	image := buildNFSImage(t)
	t.Run("container", func(t *testing.T) { testNFSContainer(t, image) })
	t.Run("cluster", func(t *testing.T) {
		programs := prepareKubernetes(t)
		archive := filepath.Join(t.TempDir(), "nfs.tar")
		mustRun(t, "docker", "save", "--output", archive, image)
		runKubernetes(t, programs, "NODES=1", "JOB="+absolute(t, "kubernetes/nbd"), "GUEST="+buildGuest(t, newestSuite),
			"NFS_IMAGE="+archive, "NFS_CLIENT="+unpackNFSClient(t))
	})
}
