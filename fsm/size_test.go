package fsm

import "testing"

// Below format 7, a command has the effect that it has on an older server.
func TestExactSizesNeedFormat7(t *testing.T) {
	t.Parallel()
	f := open(t)
	small := CreateVolume{User: "ann", Path: "/small", Size: minExactSize}
	do(t, f, InitCluster{Time: 1, Settings: DefaultSettings(id(1))}, Upgrade{Format: 6}, CreateVolume{User: "ann", Path: "/odd", Size: gib + 4096})
	if _, err := apply(t, f, small); kind(t, err) != InvalidArgument {
		t.Errorf("in format 6: %v", err)
	}
	do(t, f, Upgrade{Format: 7}, small)
}
