package leadertest

import (
	"context"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/copyspace"
	"github.com/localsnap/localsnap/fsm"
)

// Idle has the methods of a server that has no peers, nodes or jobs, and has measured nothing. A fake embeds it, and
// replaces the methods that its test needs. api.Metadata and the interfaces in it document them.
type Idle struct{}

func (Idle) Self() cluster.Server                     { return cluster.Server{} }
func (Idle) Servers() []cluster.Server                { return nil }
func (Idle) Ready() error                             { return nil }
func (Idle) Quorum() client.QuorumReply               { return client.QuorumReply{} }
func (Idle) Leadership() (leader string, term uint64) { return "", 0 }

func (Idle) Credential() string                            { return "" }
func (Idle) CheckCredential(context.Context, string) error { return cluster.ErrCredential }

func (Idle) Nodes() (inventory.Status, error)                  { return inventory.Status{}, nil }
func (Idle) StartJob(context.Context, inventory.Job) error     { return nil }
func (Idle) NoteNode(inventory.Sender, inventory.Notice) error { return nil }
func (Idle) ReportNode(context.Context, inventory.Sender, inventory.Report) (inventory.Orders, error) {
	return inventory.Orders{}, nil
}

func (Idle) Watch() (client.WatchReply, error)            { return client.WatchReply{}, nil }
func (Idle) Duties() ([]inventory.Duty, error)            { return nil, nil }
func (Idle) FailingJobs() ([]inventory.FailingJob, error) { return nil, nil }
func (Idle) Unfenced() (int, error)                       { return 0, nil }
func (Idle) StateSize() (used, limit, memory uint64)      { return 0, 0, 0 }

func (Idle) RefreshSpace(context.Context)                                 {}
func (Idle) TakenByRange() (map[chunk.CopysetRange]uint64, bool)          { return nil, false }
func (Idle) Footprints(string) ([]cluster.Footprint, time.Duration, bool) { return nil, 0, false }
func (Idle) Copysets() ([]chunk.Copyset, error)                           { return nil, cluster.ErrNotLeader }
func (Idle) Released() ([]cluster.Released, error)                        { return nil, nil }
func (Idle) CopyLedger() *copyspace.Ledger                                { return copyspace.NewLedger() }
func (Idle) PlainTextVolumes() []chunk.VolumeID                           { return nil }
func (Idle) HasPlainText(chunk.VolumeID) bool                             { return false }

func (Idle) RunsMoves() bool                                    { return false }
func (Idle) WakeMover()                                         {}
func (Idle) PauseMove(context.Context, fsm.MoveRun, bool) error { return nil }
func (Idle) ThrottleMove(fsm.MoveRun, uint64) error             { return nil }

func (Idle) RecordStreams(client.ServerStreams) {}
func (Idle) Unreachable(context.Context, []chunk.CopysetID) (map[chunk.CopysetID]chunk.ChunkserverID, error) {
	return nil, nil
}
