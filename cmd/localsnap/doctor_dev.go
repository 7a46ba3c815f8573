package main

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cmd/role"
)

// withoutOtherDev removes the default directory of localsnap dev from dirs if it holds another cluster than the one
// that has replied. A user who has tried dev, and now asks about another cluster, would otherwise get dev's faults.
func withoutOtherDev(ctx context.Context, dirs []string, e *doctor.Evidence) []string {
	replied := e.Refusal == nil || errors.As(e.Refusal, new(*doctor.NoLeader)) || errors.As(e.Refusal, new(*client.Error))
	if !replied || !slices.Contains(dirs, defaultDevDir) || !isDevDir(defaultDevDir) {
		return dirs
	}

	own, runs := devCluster(ctx, defaultDevDir)
	bothKnown := own != "" && e.Servers.Cluster != ""
	isOther := !runs || bothKnown && own != e.Servers.Cluster
	if !isOther {
		return dirs
	}
	return slices.DeleteFunc(slices.Clone(dirs), func(dir string) bool { return dir == defaultDevDir })
}

// isDevDir reports whether dir belongs to localsnap dev, which locks the parent of its roles' directories.
func isDevDir(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, role.LockFile))
	return err == nil
}

// devCluster reports whether a server of the dev cluster in dir may be running, and the cluster's ID if it tells that.
func devCluster(ctx context.Context, dir string) (id string, runs bool) {
	ctx, cancel := context.WithTimeout(ctx, hangTime)
	defer cancel()
	for _, r := range inEachDir(ctx, roleDirs([]string{dir}), rolesIn) {
		if r.Role != "server" {
			continue
		}

		id, err := clusterAt(ctx, r.Dir)
		stopped := errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)
		if !stopped {
			return id, true
		}
	}
	return "", false
}

// clusterAt asks the server in dir for its cluster's ID. Unlike package client, it does not retry.
func clusterAt(ctx context.Context, dir string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/api/GetCaller", nil)
	if err != nil {
		return "", err
	}
	response, err := role.AdminClient(dir).Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	var caller client.CallerReply
	err = json.NewDecoder(response.Body).Decode(&caller)
	return caller.Cluster, err
}
