package client

import "context"

// GetHistory returns the recorded I/O, latency and used space of a volume, drive, node or pool, or of the cluster.
// Users may request only their own volumes.
func (c *Client) GetHistory(ctx context.Context, r HistoryRequest) (HistoryReply, error) {
	return get[HistoryReply](ctx, c, "GetHistory", r)
}

// GetRanking returns the busiest volumes and the slowest drives of a period. Users get only their own volumes.
func (c *Client) GetRanking(ctx context.Context, r RankingRequest) (RankingReply, error) {
	return get[RankingReply](ctx, c, "GetRanking", r)
}

// GetHistoryFrames returns the parts of the leader's history that a follower is missing. Metadata servers call it.
func (c *Client) GetHistoryFrames(ctx context.Context, r HistoryFramesRequest) (HistoryFramesReply, error) {
	return get[HistoryFramesReply](ctx, c, "GetHistoryFrames", r)
}

// HistoryPeriod selects a period of the history.
type HistoryPeriod struct {
	Seconds uint64 `query:"omitzero"` // its length, at most 366 days; 0 means an hour
	End     uint64 `query:"omitzero"` // in microseconds since the Unix epoch; 0 means now
}

// HistoryRequest is the request of [Client.GetHistory]. At most one of File, Drive, Node and Pool may be set. With
// none, it selects the cluster.
type HistoryRequest struct {
	User  string // required with File
	File  string
	Drive string // Drive.Name
	Node  string // the sum of the drives that it had at each time
	Pool  string
	HistoryPeriod
}

// HistoryReply is the reply of [Client.GetHistory]. Its times are in microseconds.
type HistoryReply struct {
	Reply
	From, To uint64         // the period, since the Unix epoch
	Step     uint64         // the time that each point covers
	Points   []HistoryPoint // oldest first; a step without data has no point
	Marks    []HistoryMark  `json:",omitempty"` // oldest first; users get only the outages
}

// HistoryPoint is one step of a series.
type HistoryPoint struct {
	Time uint64 // its start
	Activity
}

// Activity describes a volume, drive, node, pool or cluster during some time. Latencies are in microseconds. They
// are 0 only if they are unknown: there was no request, or a version before 0.7.0 has recorded them. A request that
// hangs counts with its wait so far.
type Activity struct {
	Rate *HistoryRate `json:",omitempty"` // the mean I/O per second; nil if it is unknown

	Latency     uint64 `json:",omitempty"` // the mean of the requests at their gateways or, for drives, of their syncs
	LatencyP99  uint64 `json:",omitempty"` // the 99th percentile, which may be up to half too high; not for drives
	LatencyMax  uint64 `json:",omitempty"` // the longest request; not for drives, or before version 0.8.0
	ReadLatency uint64 `json:",omitempty"` // the mean of a drive's reads that neither a cache nor a sync affected

	Used     *uint64 `json:",omitempty"` // bytes at the end, counting one replica except for drives; nil if unknown
	Degraded uint64  `json:",omitempty"` // the highest percentage of a pool's or the cluster's data that was missing a replica
	Backups  uint64  `json:",omitempty"` // the highest number of snapshots that backups were reading in the cluster
}

// HistoryRate is mean client I/O per second.
type HistoryRate struct {
	Reads, ReadBytes, Writes, WrittenBytes float64 // the number and the bytes of reads, and of writes, per second

	// Only for drives and nodes. Writes counts a write at its primary, and StoredWrites at each replica. StoredBytes
	// includes resyncs.
	StoredWrites, StoredBytes float64 `json:",omitempty"`
}

// HistoryMark is an outage, an event, a backup, or a time in which replicas were missing.
type HistoryMark struct {
	Time     uint64 // when it began
	End      uint64 `json:",omitempty"` // when it ended; 0 for an event
	Severity string // problem, warning, resolved or note, as in Event
	What     string // what has happened
	Outage   bool   `json:",omitempty"` // it marks an outage
}

// RankingRequest is the request of [Client.GetRanking].
type RankingRequest struct {
	User string `user:"filter"` // administrators may omit it
	HistoryPeriod
	Limit uint64 `query:"omitzero"` // the length of each list, at most 500; 0 means 10

	// ByImage counts a job's private copy toward the volume of its image, if the caller may see both.
	ByImage bool `query:"omitzero"`
}

// RankingReply is the reply of [Client.GetRanking].
type RankingReply struct {
	Reply
	From, To uint64         // the period, in microseconds since the Unix epoch
	Volumes  []RankedVolume // those with requests, the busiest first
	Drives   []RankedDrive  // the slowest first; empty for users
}

// RankedVolume is the activity of a volume during a period.
type RankedVolume struct {
	ID   string // the volume's FileInfo.ID
	File string `json:",omitempty"` // its present path; empty if it no longer exists
	Activity
	Copies int `json:",omitempty"` // the number of private copies of its images whose requests Activity includes
}

// RankedDrive is the activity of a drive during a period.
type RankedDrive struct {
	Chunkserver uint64 // the ID of its chunkserver
	Name        string `json:",omitempty"` // Drive.Name; empty if it was removed
	Activity
	PeakLatency uint64 `json:",omitempty"` // the highest Latency or ReadLatency of one step
}

// HistoryFramesRequest is the request of [Client.GetHistoryFrames].
type HistoryFramesRequest struct {
	Digest string // describes the frames that the caller has; empty for none
}

// HistoryFramesReply is the reply of [Client.GetHistoryFrames].
type HistoryFramesReply struct {
	Reply
	Frames [][]byte // in the format of the history's file
}
