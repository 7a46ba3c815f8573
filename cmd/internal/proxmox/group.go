package proxmox

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/localsnap/localsnap/api/client"
)

// group puts a disk into the group of its guest, which spans the storages of the Proxmox cluster. It leaves a
// disk in a group that the operator has chosen. A failure must not keep a guest from starting, and is only noted.
func (s *Storage) group(ctx context.Context, name string) {
	ctx, cancel := withTimeout(ctx, groupTime)
	defer cancel()
	if err := s.joinGuest(ctx, name); err != nil {
		fmt.Fprintf(s.Notes, "%s is not in the group of its guest, so schedules and localsnap's backups capture it at another instant; its next activation retries: %v\n", name, err)
	}
}

func (s *Storage) joinGuest(ctx context.Context, name string) error {
	v, f, err := s.find(ctx, name)
	if err != nil || v.scratch() || v.template {
		return err
	}
	n, err := s.readNodeFor(v)
	if err := cmp.Or(err, n.unreadable); err != nil {
		return err
	}
	group := fmt.Sprintf("%s%s-%d", groupPrefix, cmp.Or(n.cluster, n.name), n.principal().id)
	if f.Group == group || f.Group != "" && !strings.HasPrefix(f.Group, groupPrefix) {
		return nil
	}
	if f.Group != "" { // so that it leaves the former guest even if it cannot join the new one
		if err := s.API.GroupFile(ctx, client.GroupFileRequest{User: s.User, File: v.path}); err != nil {
			return err
		}
	}
	return s.API.GroupFile(ctx, client.GroupFileRequest{User: s.User, File: v.path, Group: group})
}

// groupPrefix starts the names of the groups that the plugin maintains.
const groupPrefix = "proxmox-"
