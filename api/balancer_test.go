package api

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/internal/idempotency"
)

func TestHAProxyRepeatsExactlyTheSafeActions(t *testing.T) {
	t.Parallel()
	data, err := os.ReadFile("../deploy/haproxy.cfg")
	if err != nil {
		t.Fatal(err)
	}
	config := string(data)

	var safe, listed []string
	for _, action := range actions.All() {
		if action.ReadOnly || action.Keyed {
			safe = append(safe, action.Name)
		}
	}
	for _, line := range regexp.MustCompile(`acl repeatable (.*)`).FindAllStringSubmatch(config, -1) {
		names := strings.TrimPrefix(line[1], "var(txn.action) -m str ")
		listed = append(listed, strings.Fields(names)...)
	}
	slices.Sort(listed)
	if diff := cmp.Diff(safe, listed); diff != "" {
		t.Errorf("correct the list in deploy/haproxy.cfg (-missing +unsafe):\n%s", diff)
	}

	for _, shared := range []string{idempotency.AutomaticKeyPrefix, headerBalancerRepeats, headerForwardedKey, headerQuery} {
		if !strings.Contains(config, shared) {
			t.Errorf("deploy/haproxy.cfg lacks %q", shared)
		}
	}
}
