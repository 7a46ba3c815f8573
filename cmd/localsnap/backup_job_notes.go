package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup/transfer"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/paths"
)

// This file has the notes on what a command leaves behind of a backup job.

// noteLeftovers names the snapshots that a job took with its former settings and that no job will delete.
// Only the operator knows whether manual backups or a failover still need them.
func noteLeftovers(ctx context.Context, a *access, former client.BackupJob) {
	if former.Follow || former.RepositoryID == "" {
		return
	}
	names, err := findLeftovers(ctx, a, former)
	if err != nil {
		fmt.Fprintf(a.err, "warning: cannot list the snapshots %s* that the job leaves behind: %s\n", transfer.SnapshotPrefix(former.RepositoryID), plain(err.Error()))
	}
	if len(names) == 0 {
		return
	}
	fmt.Fprintf(a.err, "note: these snapshots remain, and use more space as their volumes change. They keep the next backup to %s incremental.\n"+
		"If you make no more backups there, and need them for no failover, delete them:\n", plain(former.Repository))
	for _, name := range names {
		fmt.Fprintf(a.err, "  localsnap snapshot delete --user root --held %s\n", argument(name))
	}
}

func findLeftovers(ctx context.Context, a *access, former client.BackupJob) (names []string, err error) {
	jobs, err := listJobs(ctx, a)
	if err != nil {
		return nil, err
	}
	covered := func(path string) bool {
		return slices.ContainsFunc(jobs.Jobs, func(j client.BackupJob) bool {
			return j.RepositoryID == former.RepositoryID && paths.Within(path, j.Directory)
		})
	}
	if covered(former.Directory) {
		return nil, nil
	}
	// The job has also backed up the members of groups outside its directory, and volumes that have left it.
	for f, err := range client.Walk("/", func(dir string, p client.Page) ([]client.FileInfo, error) {
		found, err := get(ctx, a, a.api.ListFile, client.ListFileRequest{User: fsm.Root, Dir: dir, Page: p})
		return found.FileInfos, err
	}) {
		if err != nil {
			return names, err
		}
		if f.Type != client.Volume || covered(f.File) {
			continue
		}
		more, err := backupSnapshots(ctx, a, f.File, former.RepositoryID)
		if err != nil && !client.Refused(err, client.NotExist) {
			return names, err
		}
		names = append(names, more...)
	}
	return names, nil
}

// backupSnapshots returns the snapshots of a volume that were taken for a repository, as VOLUME@NAME.
func backupSnapshots(ctx context.Context, a *access, volume, repositoryID string) (names []string, err error) {
	for s, err := range client.All(func(p client.Page) ([]client.Snapshot, error) {
		found, err := get(ctx, a, a.api.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: fsm.Root, File: volume, Made: true, Page: p})
		return found.Snapshots, err
	}) {
		if err != nil {
			return nil, err
		}
		if s.Status == client.SnapshotDone && strings.HasPrefix(s.Name, transfer.SnapshotPrefix(repositoryID)) {
			names = append(names, volume+"@"+s.Name)
		}
	}
	return names, nil
}

// warnOfLastRunner names the jobs that no runner can serve once a node is gone.
func warnOfLastRunner(a *access, jobs []client.BackupJob, node string) {
	for _, j := range jobs {
		if !slices.ContainsFunc(j.Runners, func(runner string) bool { return runner != node }) {
			fmt.Fprintf(a.err, "warning: without node %s, no runner can serve backup job %s. Copy /etc/localsnap/repositories.conf to the other nodes before you erase it\n",
				plain(node), plain(j.Name))
		}
	}
}
