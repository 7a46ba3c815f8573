package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// A node that has joined keeps one row, and a note names its unused token.
func TestNodeListOmitsTokensOfJoinedNodes(t *testing.T) {
	t.Parallel()
	machines := []client.Machine{{Name: "joined", State: client.MachineEnrolled}, {Name: "retired", State: client.MachineRevoked}}
	for _, name := range []string{"joined", "byhand", "retired", "new"} {
		machines = append(machines, client.Machine{Name: name, State: client.MachineInvited})
	}
	nodes := []client.Node{{Name: "joined"}, {Name: "byhand"}, {Name: "retired", State: client.NodeRetired}}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(map[string]any{"Code": "0", "Message": "-", "Machines": machines, "Nodes": nodes})
	}))
	defer server.Close()

	var out, notes strings.Builder
	mustSucceed(t, run(t.Context(), []string{"node", "list", "--servers", server.URL}, &out, &notes))

	var rows []string
	for line := range strings.Lines(out.String()) {
		rows = append(rows, strings.Join(strings.Fields(line)[:2], " "))
	}
	if want := []string{"NAME STATE", "joined enrolled", "retired revoked", "retired invited", "new invited", "byhand -"}; !slices.Equal(rows, want) {
		t.Errorf("the rows are %q, want %q", rows, want)
	}
	if !regexp.MustCompile(`^note: joined has .*\nnote: byhand has .*\n$`).MatchString(notes.String()) {
		t.Errorf("the notes are %q", &notes)
	}
}
