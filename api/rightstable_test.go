package api

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/internal/access"
)

// testdata/rights lists the callers that each action admits, so that a reviewer sees every change of a right.
// go test -rewrite updates it.
func TestRightsAreAsRecorded(t *testing.T) {
	w := newTokenWorld(t)
	w.expect("boss", "CreateToken&For=auditor&Admin=1&ReadOnly=1&Hash="+hashOfSecret("auditor"), succeeds)
	w.expect("boss", "CreateToken&For=ann&ReadOnly=1&Hash="+hashOfSecret("reader"), succeeds)
	w.expect("boss", "CreateToken&For=cloud&ForUsers=t-*&Hash="+hashOfSecret("cloud"), succeeds)
	w.expect("boss", "CreateToken&For=cloud&ForUsers=t-*&ReadOnly=1&Hash="+hashOfSecret("billing"), succeeds)
	callers := []struct {
		name   string
		caller access.Caller
		user   string // the parameter User, or the one that names a manager's tenant
	}{
		{"admin", access.Caller{Token: "boss"}, "ann"},
		{"read-only-admin", access.Caller{Token: "auditor"}, "ann"},
		{"user", access.Caller{User: "ann"}, "ann"},
		{"read-only-user", access.Caller{Token: "reader"}, "ann"},
		{"user-without-User", access.Caller{User: "ann"}, ""},
		{"other-user", access.Caller{User: "bob"}, "ann"},
		{"manager-on-tenant", access.Caller{Token: "cloud"}, "t-ann"},
		{"manager-on-outsider", access.Caller{Token: "cloud"}, "ann"},
		{"manager-on-root", access.Caller{Token: "cloud"}, "root"},
		{"read-only-manager", access.Caller{Token: "billing"}, "t-ann"},
		{"node", access.Caller{Node: "m1"}, ""},
		{"anonymous", access.Caller{}, "ann"},
	}
	var got strings.Builder
	for _, action := range actionNames() {
		var admitted []string
		for _, c := range callers {
			who, err := w.service.identify(t.Context(), c.caller, epoch)
			if err != nil {
				t.Fatal(err)
			}
			if who.Authorize(action, actionNamed(action).Rights, c.user) == nil {
				admitted = append(admitted, c.name)
			}
		}
		fmt.Fprintf(&got, "%-22s %s\n", action, strings.Join(admitted, " "))
	}
	const path = "testdata/rights"
	if *rewrite {
		if err := os.WriteFile(path, []byte(got.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), got.String()); diff != "" {
		t.Errorf("rights (-recorded +server):\n%s", diff)
	}
}
