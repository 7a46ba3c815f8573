package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/fsm"
)

// FloorFormat is the metadata format of this version's predecessor.
//
// This version works together only with its predecessor, but opens the data of all releases. So a member can have a
// state from before the predecessor's format, which is called the floor. A new cluster and a joining member begin
// below the floor too. These rules keep all other code from meeting such a state:
//
//   - A leader raises the format to the floor before any other work of its term. That needs only a quorum, because a
//     dead member could otherwise block the cluster, and its removal needs the API.
//   - Below the floor, a member dials no member of an older version. So one new server in an old cluster cannot lead,
//     raises nothing, and can go back. From the floor on, it dials that member, which then stops at the upgrade.
//   - Below the floor, a member serves no request. It still follows a leader, and votes.
const FloorFormat = 17

// oldestMinor is the second number of the predecessor's version.
const oldestMinor = 14

// ErrTooOld means that another process runs a version before this one's predecessor.
var ErrTooOld = errors.New("runs a version before 0.14.0, with which this version does not work: " +
	"either upgrade all machines to 0.14.0 first, or stop all of them, install this version, and start them again")

// IsTooOld reports whether a version is older than this one's predecessor. It reports false for the first releases and
// private builds, which have no version number.
func IsTooOld(version string) bool {
	var major, minor int
	_, err := fmt.Sscanf(version, "%d.%d.", &major, &minor)
	numbered := err == nil && (major > 0 || minor > 0)
	return numbered && major == 0 && minor < oldestMinor
}

// floor returns FloorFormat, unless a test has given this member an older format.
func (n *Node) floor() uint64 { return min(FloorFormat, n.config.format) }

// Serves reports whether this member's state has reached the floor.
func (n *Node) Serves() bool {
	if !n.serves.Load() && n.format() >= n.floor() {
		n.serves.Store(true) // no command lowers the format
	}
	return n.serves.Load()
}

// raiseToFloor raises the state's format to the floor, if it is lower.
func (n *Node) raiseToFloor(ctx context.Context) error {
	if n.Serves() {
		return nil
	}

	n.config.Log.Info("cluster: raising the metadata format; older versions can no longer join", "format", n.floor())
	if _, err := n.Apply(ctx, fsm.Upgrade{Format: n.floor()}); err != nil {
		return fmt.Errorf("raise the metadata to format %d: %w", n.floor(), err)
	}
	return nil
}

// mustAvoid reports whether this member must not dial one with the given health.
func (n *Node) mustAvoid(h Health) bool { return h.Format < n.floor() && !n.Serves() }
