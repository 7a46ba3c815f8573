package fsm

import "testing"

// Below format 7, a command has the effect that it has on an older server.
func TestExactSizesNeedFormat7(t *testing.T) {
	t.Parallel()
	f := open(t)
	check := func() error { return f.View((*State).CheckExactSize) }
	small := CreateVolume{User: "ann", Path: "/small", Size: minExactSize}
	do(t, f, InitCluster{Time: 1, Settings: DefaultSettings(id(1))}, Upgrade{Format: 6}, CreateVolume{User: "ann", Path: "/odd", Size: gib + 4096})
	if _, err := apply(t, f, small); kind(t, err) != InvalidArgument || kind(t, check()) != Unsupported {
		t.Errorf("in format 6: %v, and %v", err, check())
	}
	do(t, f, Upgrade{Format: 7}, small)
	if err := check(); err != nil {
		t.Error(err)
	}
}
