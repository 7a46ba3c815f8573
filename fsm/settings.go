package fsm

import "github.com/google/uuid"

// Settings is the cluster-wide configuration.
type Settings struct {
	Cluster       uuid.UUID // uuid.Nil until the cluster is initialized
	Retention     uint64    // microseconds that a deleted volume stays in /RecycleBin; 0 purges it immediately
	SnapshotLimit int       // maximum number of snapshots per volume, including hidden ones
	MinSize       uint64    // minimum volume size in bytes; format 7 lowers it to minExactSize
	MaxSize       uint64    // maximum volume size in bytes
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
	must(s.bucket(bucketMeta).Put(keySettings, marshal(c.Settings)))
	s.makeDirectories(c.Time)
	return c.Settings, nil
}
