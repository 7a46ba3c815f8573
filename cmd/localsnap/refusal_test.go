package main

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestRejectedTokenGetsNoAdviceAboutOwners(t *testing.T) {
	t.Parallel()
	for _, detail := range []string{"your token is read-only", "the token is unknown or revoked"} {
		err := advise(&client.Error{Code: client.InvalidUser, Detail: detail}, "/v")
		if got := errorText(err); got != detail {
			t.Errorf("got %q, want %q", got, detail)
		}
	}
}

func TestErrorText(t *testing.T) {
	t.Parallel()
	refusal := func(code client.Code, detail string) error {
		return fmt.Errorf("DeleteFile: %w", &client.Error{Code: code, Message: "Fixed text", Detail: detail})
	}
	for want, err := range map[string]error{
		"volume delete: /v is attached":       commandError{"volume delete", refusal(client.Occupied, "/v is attached")},
		"volume delete: the volume is in use": commandError{"volume delete", refusal(client.Occupied, "")},
		"DeleteFile: /v is attached; retry":   fmt.Errorf("%w; retry", refusal(client.Occupied, "/v is attached")),
		"DeleteFile: Fixed text":              refusal(-99, ""),
		"disk full":                           errors.New("disk full"),
	} {
		if got := errorText(err); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	if got := errorText(refusal(client.BadRequest, `parameter Action: unknown action "New"`)); !strings.Contains(got, "upgrade them") {
		t.Errorf("an old server's refusal is shown as %q", got)
	}
	for code := client.Internal; code >= client.InvalidArgument; code-- {
		if refusalTexts[code] == "" {
			t.Errorf("code %d has no description", code)
		}
	}
}
