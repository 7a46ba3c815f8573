package fsm

import (
	"cmp"

	"github.com/google/uuid"
)

// Settings is the cluster-wide configuration.
type Settings struct {
	Cluster       uuid.UUID // uuid.Nil until the cluster is initialized
	Retention     uint64    // microseconds that a deleted volume stays in /RecycleBin; 0 purges it immediately
	SnapshotLimit int       // maximum number of snapshots per volume, including hidden ones
	MinSize       uint64    // minimum volume size in bytes; format 7 lowers it to minExactSize
	MaxSize       uint64    // maximum volume size in bytes

	// See SetCluster.
	Name        string `json:",omitempty"`
	RecycleTime uint64 `json:",omitempty"`
}

// DefaultSettings are the settings that a cluster starts with.
func DefaultSettings(cluster uuid.UUID) Settings {
	const hour, gib = 3600 * 1e6, 1 << 30
	return Settings{Cluster: cluster, Retention: hour, SnapshotLimit: 1024, MinSize: gib, MaxSize: 20480 * gib}
}

// InitCluster sets the ID and settings of a new cluster. It has no effect on an initialized
// cluster. Its value is the Settings in effect.
type InitCluster struct {
	Time     uint64 // microseconds since the epoch
	Settings Settings
}

var keySettings = []byte("settings")

// Settings returns the settings in effect.
func (s *State) Settings() Settings {
	if settings, ok := lookUp[Settings](s.bucket(bucketMeta), keySettings); ok {
		return settings
	}
	return DefaultSettings(uuid.Nil)
}

func (c InitCluster) apply(s *State) (any, error) {
	switch n := c.Settings; {
	case n.Cluster == uuid.Nil:
		return nil, refuse(InvalidArgument, "the cluster ID is missing")
	case n.SnapshotLimit < 1 || n.SnapshotLimit > maxSnapshotLimit:
		return nil, refuse(InvalidArgument, "snapshot limit %d: must be 1 to %d", n.SnapshotLimit, maxSnapshotLimit)
	case n.MinSize == 0 || n.MaxSize < n.MinSize || n.MaxSize > maxVolumeSize:
		return nil, refuse(InvalidArgument, "volume sizes %d to %d: must be within 1 to %d", n.MinSize, n.MaxSize, uint64(maxVolumeSize))
	}
	if held := s.Settings(); held.Cluster != uuid.Nil {
		return held, nil
	}
	putMeta(s, keySettings, c.Settings)
	s.makeDirectories(c.Time)
	return c.Settings, nil
}

// The limits of SetCluster: microseconds for RecycleTime, and bytes for Name.
const (
	minRecycleTime = 3600 * 1_000_000
	maxRecycleTime = 90 * 24 * minRecycleTime
	maxClusterName = 64
)

// SetCluster changes the settings that an operator chooses. A zero field changes nothing.
type SetCluster struct {
	Name        string // that messages give the cluster
	RecycleTime uint64 // microseconds for which later deletions stay in /RecycleBin
}

func (c SetCluster) apply(s *State) (any, error) {
	settings := s.Settings()
	switch {
	case settings.Cluster == uuid.Nil:
		return nil, refuse(BadStatus, "the cluster is not initialized yet: retry in a few seconds")
	case len(c.Name) > maxClusterName:
		return nil, refuse(InvalidArgument, "the cluster's name has %d bytes; the limit is %d", len(c.Name), maxClusterName)
	case c.RecycleTime != 0 && (c.RecycleTime < minRecycleTime || c.RecycleTime > maxRecycleTime):
		return nil, refuse(InvalidArgument, "the recycle time must be from an hour to 90 days")
	}
	settings.Name, settings.RecycleTime = cmp.Or(c.Name, settings.Name), cmp.Or(c.RecycleTime, settings.RecycleTime)
	putMeta(s, keySettings, settings)
	return nil, nil
}

// TimeInTrash returns the microseconds for which a volume that is deleted now stays in /RecycleBin.
func (s Settings) TimeInTrash() uint64 { return max(s.Retention, s.RecycleTime) }

// Sender returns the words with which messages name the cluster. Without a Name, it uses the beginning of the ID.
func (s Settings) Sender() string {
	if s.Cluster == uuid.Nil {
		return "localsnap"
	}
	return "localsnap " + cmp.Or(s.Name, s.Cluster.String()[:8])
}
