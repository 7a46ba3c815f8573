package client

import "context"

// SetSchedule sets or replaces a volume's snapshot schedule. The first snapshot is taken
// immediately.
//
// The cluster then takes snapshots periodically and deletes those that the retention policy no
// longer covers. It never deletes a snapshot that a user created, or one that has clones, is held
// or is open.
func (c *Client) SetSchedule(ctx context.Context, r SetScheduleRequest) error {
	return c.do(ctx, "SetSchedule", r, new(Reply))
}

// RemoveSchedule removes a volume's snapshot schedule.
func (c *Client) RemoveSchedule(ctx context.Context, r RemoveScheduleRequest) error {
	return c.do(ctx, "RemoveSchedule", r, new(Reply))
}

// GetSchedules returns a page of the schedules of the user's volumes.
func (c *Client) GetSchedules(ctx context.Context, r SchedulesRequest) (SchedulesReply, error) {
	return get[SchedulesReply](ctx, c, "GetSchedules", r)
}

// SetScheduleRequest is the request of [Client.SetSchedule].
type SetScheduleRequest struct {
	User  string
	File  string
	Every uint64 // interval in seconds, from 60 to 366 days

	// Keep is the retention policy. "24h,7d,4w" retains the newest snapshot of each of the last 24
	// hours, 7 days and 4 weeks that have one. The units are min, h, d, w, mo (or m) and y, and
	// periods are in UTC. A count without a unit retains that many of the newest snapshots.
	Keep string

	// At is a time of day in UTC, such as "02:00". The runs then follow that time by less than ten minutes, and Every
	// must divide a day or be whole days. If At is empty, the cluster selects the time.
	At string `since:"16"`
}

// RemoveScheduleRequest is the request of [Client.RemoveSchedule].
type RemoveScheduleRequest struct {
	User      string
	File      string
	Snapshots bool // also delete the schedule's snapshots, except those in use
}

// SchedulesRequest selects all of a user's schedules or, with Late, only the overdue ones.
type SchedulesRequest struct {
	User string
	Late bool
	Page
}

// SchedulesReply is the reply of [Client.GetSchedules].
type SchedulesReply struct {
	Reply
	TotalCount int        // length of the whole list, regardless of Limit and Offset
	Schedules  []Schedule // the requested page of the schedules
}

// SnapshotSchedule is the interval, retention policy and time of day of a schedule.
type SnapshotSchedule struct {
	Every uint64 // interval in seconds
	Keep  string // the retention policy, such as 24h,7d,4w; see SetScheduleRequest.Keep
	At    string `json:",omitempty"` // the time of day in UTC, as HH:MM; empty if the cluster selects it
}

// Schedule is the state of a volume's schedule. A run takes no snapshot if the volume has not been
// open for writing since the previous one.
type Schedule struct {
	File string // path of the volume
	User string // owner of the volume
	SnapshotSchedule
	Next    uint64 // time of the next run in microseconds since the Unix epoch
	Last    uint64 // time of the last run, or 0
	Late    bool   // a snapshot is overdue
	Trouble string `json:",omitempty"` // why the last run failed to take a snapshot
}

// Maker identifies the creator of a snapshot: a user or a feature of the system.
type Maker string

const (
	ByUser     Maker = ""
	BySchedule Maker = "schedule"
	ByRollback Maker = "rollback" // holds the content from before a rollback
	ByExpiry   Maker = "expiry"   // a user's snapshot, while its disposable clone or its image volume is in /RecycleBin
	ByMove     Maker = "move"     // exists while the volume moves to another pool
	ByBackup   Maker = "backup"   // created by a backup program, which also deletes it
)
