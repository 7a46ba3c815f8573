package cluster

import "testing"

func TestSnapshotThreshold(t *testing.T) {
	const base, mib = 8192, 1 << 20
	for _, c := range []struct{ state, commands, want uint64 }{
		{0, 0, base},
		{128 * mib, 0, base},
		{1024 * mib, 20 * mib, 8 * base},
		{8192 * mib, 20 * mib, 16 * base},
		{8192 * mib, 128 * mib, base},
	} {
		if got := snapshotThreshold(base, c.state, c.commands); got != c.want {
			t.Errorf("a state of %d MiB, after %d MiB of commands: %d entries, want %d", c.state/mib, c.commands/mib, got, c.want)
		}
	}
}
