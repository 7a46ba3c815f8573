package mission

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
)

// This file spells out Curve's requests and replies, as a client of Curve would. It does not use package client.

const (
	codeSuccess  = "0"
	codeNotExist = "-8"

	taskDone = 0
)

type curveReply struct {
	Code, Detail string
	UUID         string
	TaskInfos    []struct{ TaskStatus int }
}

// request sends a request until it succeeds.
func (c *cluster) request(query string) (reply curveReply) {
	c.t.Helper()
	c.step(query, func(ctx context.Context) (err error) {
		reply, err = c.send(ctx, query, codeSuccess)
		return err
	})
	return reply
}

// awaitTask waits until the task of a clone is done, which means that the clone is flattened.
func (c *cluster) awaitTask(uuid string) {
	c.t.Helper()
	c.step("the end of the flatten", func(ctx context.Context) error {
		reply, err := c.send(ctx, "Action=GetCloneTasks&UUID="+uuid, codeSuccess)
		if err != nil {
			return err
		}
		if len(reply.TaskInfos) != 1 || reply.TaskInfos[0].TaskStatus != taskDone {
			return fmt.Errorf("the tasks are %+v", reply.TaskInfos)
		}
		return nil
	})
}

// deleteSnapshot deletes a snapshot, and waits until its data is purged.
func (c *cluster) deleteSnapshot(file, uuid string) {
	c.t.Helper()
	snapshot := "&File=" + file + "&UUID=" + uuid
	c.step("the deletion of the snapshot", func(ctx context.Context) error {
		_, err := c.send(ctx, "Action=DeleteSnapshot"+snapshot, codeSuccess, codeNotExist) // an earlier attempt may have deleted it
		return err
	})
	c.step("the purge of the snapshot", func(ctx context.Context) error {
		_, err := c.send(ctx, "Action=GetFileSnapshotInfo"+snapshot, codeNotExist)
		return err
	})
}

// send sends a request once, and returns an error unless the reply has one of the codes. It chooses the newest server
// that runs, so the requests reach followers and the server that has joined.
func (c *cluster) send(ctx context.Context, query string, codes ...string) (reply curveReply, err error) {
	var address string
	for _, s := range c.servers {
		if s.process.Running() {
			address = s.address
		}
	}

	_, body, err := get(ctx, address, "/SnapshotCloneService?Version=1.5&User=ann&"+query)
	if err != nil {
		return reply, err
	}
	if err := json.Unmarshal(body, &reply); err != nil {
		return reply, fmt.Errorf("decode the reply %q: %w", body, err)
	}
	if !slices.Contains(codes, reply.Code) {
		return reply, fmt.Errorf("the code is %s, want one of %v: %s", reply.Code, codes, reply.Detail)
	}
	return reply, nil
}

func get(ctx context.Context, address, path string) (status int, body []byte, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+path, nil)
	if err != nil {
		return 0, nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()

	body, err = io.ReadAll(response.Body)
	return response.StatusCode, body, err
}
