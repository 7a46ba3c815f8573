package main

import (
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestSavePrintsItsGuests(t *testing.T) {
	t.Parallel()
	for want, guests := range map[string][]string{"saved /v@n (not shared)": nil, "saved /v@n (shared with ci, web)": {"ci", "web"}} {
		if got := saveText(client.Snapshot{File: "/v", Name: "n", SharedWith: guests}); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
