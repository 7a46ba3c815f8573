package job

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
)

// A mount also appears in the peers and slaves of the mount below it; see mount_namespaces(7). So a disk can cover the
// directory of a job that has another path for it, or another mount namespace, as a systemd unit with PrivateTmp has.
// Each hold therefore lists the sites from which its directory receives mounts.

// sitesFile is in a hold. It has that list, separated by NUL.
const sitesFile = "sites"

// A site is a directory within a peer group of mounts. It is the same in all mount namespaces, and ends with a slash.
type site string

// mountTable is replaced in tests.
var mountTable = func() ([]*mountinfo.Info, error) { return mountinfo.GetMounts(nil) }

// sitesOf returns the site to which a mount at dir propagates, if any, and all sites from which dir receives mounts.
func sitesOf(dir string) (sendsTo site, receivesFrom []string) {
	dir = physicalPath(dir)
	table, _ := mountTable() // without it, a hold applies only to its own path and namespace

	var parent *mountinfo.Info
	var below string
	for _, m := range table {
		rest, err := filepath.Rel(m.Mountpoint, dir)
		contains := err == nil && filepath.IsLocal(rest)
		isCloser := parent == nil || len(m.Mountpoint) >= len(parent.Mountpoint)
		if contains && isCloser {
			parent, below = m, rest
		}
	}
	if parent == nil {
		return "", nil
	}

	path := strings.TrimSuffix(filepath.Join(parent.Root, below), "/")
	for tag := range strings.FieldsSeq(parent.Optional) {
		relation, group, hasGroup := strings.Cut(tag, ":")
		s := fmt.Sprintf("%s %d:%d %s/", group, parent.Major, parent.Minor, path)
		if hasGroup {
			receivesFrom = append(receivesFrom, s)
		}
		if relation == "shared" {
			sendsTo = site(s)
		}
	}
	return sendsTo, receivesFrom
}

func (h hold) recordSites(dir string) error {
	_, sites := sitesOf(dir)
	return os.WriteFile(filepath.Join(h.lock.Name(), sitesFile), []byte(strings.Join(sites, "\x00")), 0o600)
}

// checkReachesNoJob fails if a mount at dir, which has this site, propagates onto the directory of another job.
func (s site) checkReachesNoJob(ctx context.Context, dir string) error {
	if s == "" {
		return nil
	}

	own := holdOf(dir)
	isCovered := func(other string) bool { return strings.HasPrefix(other, string(s)) }
	for _, path := range allHolds() {
		sites, _ := os.ReadFile(filepath.Join(path, sitesFile)) // missing if the job has just begun or ended
		if path != own && slices.ContainsFunc(strings.Split(string(sites), "\x00"), isCovered) && hasJob(ctx, path) {
			return fmt.Errorf("another job is using %s through a bind mount or another mount namespace: give each job a directory of its own", dir)
		}
	}
	return nil
}

// hasJob reports whether the hold at path belongs to a running job, or to a background job without a disk.
func hasJob(ctx context.Context, path string) bool {
	h, err := lockHold(context.WithoutCancel(ctx), path)
	if err != nil {
		return true
	}
	defer h.release()
	return h.hasJobWithoutDisk()
}
