package actions

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/retry"
)

func TestReadersMayOnlyQuery(t *testing.T) {
	for name, action := range table {
		changes := !retry.IsQuery(name) && name != "Logout"
		returnsSecret := name == "GetBackup" || name == "GetBackupPart" || name == "GetWebhook"
		if action.rights.Include(access.Readers) && (changes || returnsSecret) {
			t.Errorf("a read-only token may call %s", name)
		}
	}
}

func TestEachNoteDependsOnAnEffect(t *testing.T) {
	for name, action := range table {
		decidesItself := action.carriesNote || name == "DeleteReservation"
		if action.audit != nil && action.probe == nil && !decidesItself {
			t.Errorf("%s needs a probe", name)
		}
	}
}

// The descriptions and the checks of /api/ rely on the Go client's request types, so a handler must read their fields,
// and no other parameter. One given parameter selects each form of an action.
func TestHandlersReadTheDescribedParameters(t *testing.T) {
	t.Parallel()
	for _, action := range All() {
		queries, described := []string{""}, map[string]bool{}
		for _, p := range action.Parameters {
			queries = append(queries, p.Spelling+"=1")
			described[p.Name()] = true
		}

		read := map[string]bool{}
		for _, query := range queries {
			p := parse(query)
			table[action.Name].handle(p)
			for name := range p.read {
				read[strings.TrimSuffix(name, ".1")] = true
			}
		}
		if diff := cmp.Diff(described, read); diff != "" {
			t.Errorf("the parameters of %s (-described +read):\n%s", action.Name, diff)
		}
	}
}

func TestOwnersLeaveOnlyVolumeNotes(t *testing.T) {
	for name, action := range table {
		if action.audit != nil && action.rights.Include(access.Owners) && !slices.Contains(volumeActions, name) {
			t.Errorf("volumeActions lacks %s", name)
		}
	}
	for _, name := range volumeActions {
		if table[name].audit == nil {
			t.Errorf("%s leaves no note", name)
		}
	}
}

func TestManagersActionsNameTheirTenant(t *testing.T) {
	for _, action := range All() {
		parameter := table[action.Name].tenant
		if _, takes := action.Shapes[parameter]; takes != action.Rights.Include(access.Managers) {
			t.Errorf("%s: the rights and the parameter of the tenant, %q, do not agree", action.Name, parameter)
		}
	}
}
