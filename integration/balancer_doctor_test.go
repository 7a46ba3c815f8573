package integration

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestDoctorNamesTheServersThatHAProxyOmits(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	r := startRoles(t)
	setup := balancer.Setup{Kind: balancer.HAProxy, Listen: r.address(45), Servers: []string{r.address(0), r.address(1)}}
	service := launchBalancerService(t, setup, r.balancerLog())

	ctx := testContext(t, 2*time.Minute)
	doctorSays := func(text string) bool {
		out, _ := exec.CommandContext(ctx, binary, "doctor", "--user=root", "--servers="+setup.Listen).CombinedOutput() // it fails after a finding
		return strings.Contains(string(out), text)
	}
	r.await(ctx, "doctor to name the third server", func() (bool, error) { return doctorSays("does not check " + r.address(2)), nil })

	service.Reload(append(setup.Servers, r.address(2)))
	r.await(ctx, "doctor to accept the full list", func() (bool, error) { return !doctorSays("does not check"), nil })
}

func TestDoctorNamesABalancerThatReachesNoServer(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	r := startRoles(t)
	setup := balancer.Setup{Kind: balancer.HAProxy, Listen: r.address(45), Servers: []string{r.address(0)}}
	service := launchBalancerService(t, setup, r.balancerLog())
	service.Reload([]string{r.address(44)}) // nothing listens there

	ctx := testContext(t, 2*time.Minute)
	r.await(ctx, "doctor to name the balancer", func() (bool, error) {
		out, _ := exec.CommandContext(ctx, binary, "doctor", "--user=root", "--servers="+setup.Listen).CombinedOutput() // it fails after a finding
		return strings.Contains(string(out), "the load balancer replies, but reaches no metadata server"), nil
	})
}
