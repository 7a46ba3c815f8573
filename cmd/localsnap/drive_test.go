package main

import (
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestDriveHealthColumn(t *testing.T) {
	t.Parallel()
	for want, health := range map[string]*client.DriveHealth{"unknown": nil, "good": {BadSectors: 3, Wear: new(89)}, "failing": {Wear: new(90)}} {
		if got := driveHealth(client.Drive{Health: health}); got != want {
			t.Errorf("%+v is %s, want %s", health, got, want)
		}
	}
}
