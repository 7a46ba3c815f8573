package main

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// mixedRequests is the number of requests in one operation of the mixed load.
const mixedRequests = 7

// makeFolders creates a directory for each client of the mixed load, so that each list has two entries.
func (n *nodes) makeFolders(ctx context.Context) error {
	n.folders = make(chan string, manyClients)
	for i := range manyClients {
		folder := fmt.Sprint("/mixed", i)
		if err := n.callAPI(ctx, n.balancer(), "CreateDir&File="+folder); err != nil {
			return err
		}
		n.folders <- folder
	}
	return nil
}

// mixed acts like a control plane. It creates a volume, a snapshot and a clone, lists the volumes, and deletes all three.
func (r route) mixed(ctx context.Context) error {
	folder := <-r.folders
	defer func() { r.folders <- folder }()
	volume := fmt.Sprint(folder, "/v", serial.Add(1))
	clone, snapshot := volume+"c", "&Name=s&File="+volume

	err := r.callAll(ctx, "CreateFile&Size=10&File="+volume, "CreateSnapshot"+snapshot, "Clone"+snapshot+"&Destination="+clone)
	if err != nil {
		return err
	}

	ids, err := r.findIDs(ctx, folder, clone, volume)
	if err != nil {
		return err
	}

	const purge = "DeleteFile&Permanent=true&File="
	return r.callAll(ctx, purge+clone+"&ID="+ids[0], "DeleteSnapshot"+snapshot, purge+volume+"&ID="+ids[1])
}

func (r route) callAll(ctx context.Context, actions ...string) error {
	for _, action := range actions {
		if err := r.callAPI(ctx, r.target(), action); err != nil {
			return err
		}
	}
	return nil
}

// findIDs lists a directory, and returns the IDs of some of its volumes.
func (r route) findIDs(ctx context.Context, folder string, volumes ...string) (ids []string, err error) {
	body, err := r.queryAPI(ctx, r.target(), "ListFile&Dir="+folder)
	if err != nil {
		return nil, err
	}
	var list client.FilesReply
	if err := json.Unmarshal(body, &list); err != nil {
		return nil, err
	}

	for _, volume := range volumes {
		i := slices.IndexFunc(list.FileInfos, func(f client.FileInfo) bool { return f.File == volume })
		if i < 0 {
			return nil, fmt.Errorf("the list of %s omits %s", folder, volume)
		}
		ids = append(ids, list.FileInfos[i].ID)
	}
	return ids, nil
}
