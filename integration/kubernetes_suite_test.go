package integration

import (
	"flag"
	"path/filepath"
	"testing"
)

var withKubernetesSuite = flag.Bool("kubernetes-suite", false, "run Kubernetes' external storage tests against the CSI driver; the first run builds them")

// TestKubernetesSuite runs Kubernetes' own tests for storage drivers. Their selection is in kubernetes/suite.
func TestKubernetesSuite(t *testing.T) {
	if !*withKubernetesSuite {
		t.Skip("runs with make test-kubernetes-suite")
	}
	need(t, "jq")
	programs := prepareKubernetes(t)
	suite := filepath.Join(programs, "suite.test")
	if err := compileKubernetes([]string{"test", "-c", "-vet=off"}, suite, "./suite"); err != nil {
		t.Fatal(err)
	}
	runKubernetes(t, programs, "JOB="+absolute(t, "kubernetes/suite/job"), "SUITE="+suite)
}
