package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/sleep"
)

// failoverTime is how long the small requests go on after the end of a leader.
const failoverTime = 5 * time.Second

// steps returns the steps in an order in which each can follow the last.
func (c *largeCluster) steps() []step {
	return []step{
		{"first snapshot after the restore", c.snapshotLastUnit},
		{"fences of all volumes", c.awaitFences},
		{"join of a second server", c.joining(1)},
		{"join of a third server", c.joining(2)},
		{"purges after the restore", c.awaitPurges},
		{"status", c.commanding("status")},
		{"overview", c.visiting("/nodes")},
		{"list of volumes", c.visiting("/volumes")},
		{"copyset verify", c.commanding("copyset", "verify")},
		{"cluster backup", c.commanding("cluster", "backup", filepath.Join(c.dir, "backup.db"))},
		{"killed leader", c.endingLeader(syscall.SIGKILL)},
		{"its restart", c.restartEnded},
		{"stopped leader", c.endingLeader(syscall.SIGTERM)},
		{"its restart", c.restartEnded},
		{"new leader measures the space", c.awaitSpace},
		{"changes between two Raft snapshots", c.changeUntilSnapshots},
		{"DeleteSnapshot with deleted clones", c.deleteSharedSnapshot},
	}
}

func (c *largeCluster) api() *client.Client { return client.New(c.balancer()) }

func (c *largeCluster) lastVolume() string { return unitVolume(c.records/recordsPerUnit - 1) }

// snapshotLastUnit needs the volume that the leader would fence last.
func (c *largeCluster) snapshotLastUnit(ctx context.Context) (string, error) {
	return "", c.callAPI(ctx, c.balancer(), "CreateSnapshot&Name=restored&File="+c.lastVolume())
}

func (c *largeCluster) awaitFences(ctx context.Context) (string, error) {
	return "", until(ctx, func() (bool, error) {
		watch, err := c.api().GetWatch(ctx, client.WatchRequest{})
		return watch.UnfencedVolumes == 0, err
	})
}

// awaitPurges waits for the purges of the layers that the lost history may have left.
func (c *largeCluster) awaitPurges(ctx context.Context) (string, error) {
	return "", until(ctx, func() (bool, error) { return c.purgesAreDone(ctx) })
}

// joining returns a step in which a node starts its metadata server without a state.
func (c *largeCluster) joining(member int) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) {
		if err := errors.Join(c.running[member].Signal(syscall.SIGTERM), c.running[member].Wait(), c.restart(member)); err != nil {
			return "", err
		}
		return "", c.awaitVoters(ctx, member+1)
	}
}

func (c *largeCluster) awaitVoters(ctx context.Context, want int) error {
	return until(ctx, func() (bool, error) {
		reply, err := c.api().ListServers(ctx, client.ListServersRequest{})
		voters := slices.DeleteFunc(reply.Servers, func(s client.Server) bool { return !s.Healthy || s.Role == client.ServerJoining })
		return err == nil && len(voters) == want, c.checkRunning()
	})
}

func (c *largeCluster) commanding(args ...string) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) {
		used, err := c.command(ctx, args...)
		return fmt.Sprintf("the command takes %s s of CPU", seconds(cpuOf(used))), err
	}
}

func (c *largeCluster) visiting(page string) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) {
		_, err := get(ctx, http1, "http://"+c.balancer()+page)
		return "", err
	}
}

func (c *largeCluster) endingLeader(signal syscall.Signal) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) {
		leader := c.running[c.leader]
		if err := leader.Signal(signal); err != nil {
			return "", err
		}

		remark := "its exit status is 0"
		if err := leader.Wait(); err != nil {
			remark = err.Error()
		}
		return remark, sleep.For(ctx, failoverTime)
	}
}

func (c *largeCluster) restartEnded(ctx context.Context) (string, error) {
	for i := range members {
		if c.running[i].Running() {
			continue
		}
		if err := c.restart(i); err != nil {
			return "", err
		}
	}
	return "", c.awaitVoters(ctx, members)
}

// awaitSpace starts a new term, and waits until its leader knows the used space of a sample of volumes.
func (c *largeCluster) awaitSpace(ctx context.Context) (string, error) {
	if err := c.callAPI(ctx, c.balancer(), "TransferLeadership"); err != nil {
		return "", err
	}
	return "", until(ctx, func() (bool, error) {
		sample, err := c.api().ListFile(ctx, client.ListFileRequest{User: user, Dir: unitDir, Page: client.Page{Limit: 100}})
		return !slices.ContainsFunc(sample.FileInfos, func(f client.FileInfo) bool { return f.Space == nil }), err
	})
}

// changeUntilSnapshots sends changes that add no record, until a follower has taken two Raft snapshots.
func (c *largeCluster) changeUntilSnapshots(ctx context.Context) (string, error) {
	const clients = 16
	changing, stop := context.WithCancel(ctx)
	var running errgroup.Group
	for unit := range clients {
		running.Go(func() error {
			for changing.Err() == nil {
				if err := c.callAPI(ctx, c.address(c.leader, 0), "Extend&Size=11&File="+unitVolume(unit)); err != nil {
					stop()
					return err
				}
			}
			return nil
		})
	}

	seen := []raftSnapshot{c.newestSnapshot()}
	err := until(changing, func() (bool, error) {
		if newest := c.newestSnapshot(); newest.index > seen[len(seen)-1].index {
			seen = append(seen, newest)
		}
		return len(seen) == 3, nil
	})
	stop()
	if err := errors.Join(running.Wait(), err); err != nil {
		return "", err
	}

	changes := seen[2].index - seen[1].index
	return fmt.Sprintf("%d changes, %.1f KiB each", changes, float64(seen[2].bytes)/1024/float64(changes)), nil
}

type raftSnapshot struct{ index, bytes int64 }

// newestSnapshot describes a follower's last Raft snapshot.
func (c *largeCluster) newestSnapshot() (newest raftSnapshot) {
	follower := (c.leader + 1) % members
	paths, _ := filepath.Glob(filepath.Join(c.serverDir(follower), "snapshots", "*[0-9]", "state.bin")) // the pattern is valid
	for _, path := range paths {
		var term, index int64
		_, unnamed := fmt.Sscanf(filepath.Base(filepath.Dir(path)), "%d-%d-", &term, &index)
		file, removed := os.Stat(path)
		if unnamed == nil && removed == nil && index > newest.index {
			newest = raftSnapshot{index, file.Size()}
		}
	}
	return newest
}

// deleteSharedSnapshot ends when the last clone has left the recycle bin.
func (c *largeCluster) deleteSharedSnapshot(ctx context.Context) (string, error) {
	if err := c.callAPI(ctx, c.balancer(), "DeleteSnapshot&Name="+sharedSnapshot+"&File="+unitVolume(0)); err != nil {
		return "", err
	}
	return fmt.Sprint(c.records/recordsPerUnit/2, " clones"), until(ctx, func() (bool, error) {
		bin, err := c.api().ListFile(ctx, client.ListFileRequest{User: user, Dir: client.RecycleBin, Page: client.Page{Limit: 1}})
		return bin.TotalCount == 0, err
	})
}
