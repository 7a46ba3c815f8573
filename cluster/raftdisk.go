package cluster

// raftDisk is the guard as a raftguard.Disk.
type raftDisk struct{ *guard }

func (d raftDisk) Committed() uint64 { return d.committed.Load() }
func (d raftDisk) Err() error        { return d.err() }
func (d raftDisk) Fail(cause error)  { d.fail(cause) }

func (d raftDisk) Conflict(entry uint64) error { return d.end(forgotten(entry)) }

func (d raftDisk) Compact(first, last uint64) error {
	return d.write("compact the log", func() error { return d.disk.DeleteRange(first, last) })
}
