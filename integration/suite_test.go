package integration

import (
	"flag"
	"path"
	"reflect"
	"runtime"
	"strings"
	"testing"
)

// selectSuites restricts the run to the suites that flags such as -kernel enable, unless -run is
// given. Suites list functions, not names, so a renamed test cannot drop out unnoticed.
func selectSuites() {
	var names []string
	for enabled, tests := range map[*bool][]func(*testing.T){
		withARM64:           {TestARM64},
		withContainers:      {TestContainers, TestDockerVolumes, TestPodmanVolumes},
		withKernel:          {TestKernel, TestReboot, TestLibvirt},
		withKubernetes:      {TestKubernetes, TestKubernetesNBD},
		withKubernetesSuite: {TestKubernetesSuite},
		withMachines:        {TestOperations, TestDisaster},
	} {
		for _, test := range tests {
			if *enabled {
				names = append(names, path.Ext(runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name())[1:])
			}
		}
	}
	if run := flag.Lookup("test.run").Value; len(names) > 0 && run.String() == "" {
		run.Set("^(" + strings.Join(names, "|") + ")$")
	}
}
