package bundle

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
)

const (
	// partTime is the deadline of a part.
	partTime = 10 * time.Second
	// doctorTime is the deadline of doctor's findings, whose three phases can each time out.
	doctorTime = 20 * time.Second
	// maxEntries limits the lists that grow with use.
	maxEntries = 1000
)

// textFields lists the JSON fields whose text may enter a bundle. Numbers and booleans always do. A field
// that the API gains is therefore left out until it is listed here.
var textFields = set(`
	Code Message RequestId Cluster ID Name Address Addresses RaftAddress Host Zone Class Version State Health Fault Roles
	Manager Server Gateway Metrics Waiting Outdated Done Pending Failure Store Dir Device Model Serial Medium LastError
	Pool Poolset Pools File Snapshot User Src SrcName
	Repository RepositoryID Location Directory At Keep MinKeep From Paused Trouble Runner Runners Unable Job Kind Summary Lag
	Severity What Why Do`)

// Findings returns the part with doctor's findings.
func Findings(diagnose func(context.Context) []doctor.Finding) Part {
	return Part{"doctor.txt", "the findings of localsnap doctor", doctorTime, func(ctx context.Context) (content, error) {
		found := diagnose(ctx)
		return func(s *scrubber) string {
			text := english.Plural(len(found), "finding", "") + "\n"
			for _, f := range found {
				text += fmt.Sprintf("\n%s: %s\n%s\n-> %s\n", f.Severity, s.text(f.What), s.text(f.Why), s.text(f.Do))
			}
			return text
		}, nil
	}}
}

// Cluster returns the parts that the leader supplies. If unusable is not nil, they fail with that error.
// The parts add the secrets that they learn to secrets.
func Cluster(api *client.Client, unusable error, secrets *Secrets) []Part {
	page := client.Page{Limit: maxEntries}
	flattening := client.TaskCloning
	parts := []Part{
		query("servers.json", "the metadata servers and their versions", api.ListServers, client.ListServersRequest{}),
		query("nodes.json", "the nodes, their versions and their drives", api.ListNodes, client.ListNodesRequest{}),
		query("machines.json", "the state of the machines' certificates", api.ListMachines, client.ListMachinesRequest{}),
		query("chunkservers.json", "the chunkservers and rebuilds", api.ListChunkservers, client.ListChunkserversRequest{}),
		query("pools.json", "the pools", api.ListPools, client.ListPoolsRequest{}),
		query("copysets.json", "the copysets and their replicas", api.ListCopysets, client.ListCopysetsRequest{}),
		query("attachments.json", "the gateways and open volumes", api.ListAttachments, client.ListAttachmentsRequest{}),
		query("flattens.json", "the flattens in progress", api.GetCloneTaskList, client.CloneTaskListRequest{Status: &flattening, Page: page}),
		query("backup-jobs.json", "the backup jobs, their last runs and their runners", api.ListBackupJobs, client.ListBackupJobsRequest{}),
		query("events.json", "the recent events, newest first", api.ListEvents, client.ListEventsRequest{Page: page}),
		query("webhook.json", "whether there is a webhook, and its backlog", func(ctx context.Context, r client.WebhookRequest) (client.WebhookReply, error) {
			reply, err := api.GetWebhook(ctx, r)
			secrets.Add(reply.URL)
			secrets.Add(reply.Heartbeat)
			return reply, err
		}, client.WebhookRequest{}),
	}
	if unusable != nil {
		for i := range parts {
			parts[i].collect = func(context.Context) (content, error) { return nil, unusable }
		}
	}
	return parts
}

// query returns the part that holds the reply to one request.
func query[Request, Reply any](name, about string, do func(context.Context, Request) (Reply, error), request Request) Part {
	return Part{name, about, partTime, func(ctx context.Context) (content, error) {
		reply, err := do(ctx, request)
		if err != nil {
			return nil, err
		}
		return fields(reply)
	}}
}

// fields returns reply as JSON, without the text that textFields does not allow.
func fields(reply any) (content, error) {
	encoded, err := json.Marshal(reply)
	if err != nil {
		return nil, err
	}
	decoder := json.NewDecoder(bytes.NewReader(encoded))
	decoder.UseNumber()
	var tree any
	if err := decoder.Decode(&tree); err != nil {
		return nil, err
	}
	return func(s *scrubber) string {
		text, _ := json.MarshalIndent(s.field("", tree), "", "  ") // decoded JSON cannot fail
		return string(text) + "\n"
	}, nil
}

// field filters the decoded JSON value of the named field, in place.
func (s *scrubber) field(name string, value any) any {
	switch v := value.(type) {
	case map[string]any:
		for name := range v {
			v[name] = s.field(name, v[name])
		}
	case []any:
		for i := range v {
			v[i] = s.field(name, v[i])
		}
	case string:
		if v != "" && !textFields[name] {
			return removed
		}
		return s.text(v)
	}
	return value
}

// Role is a process that serves metrics.
type Role struct {
	Name   string
	Client *http.Client
	URL    string // without a path
}

// Roles returns the parts that the roles supply themselves, and so without a leader. local finds the
// roles on this machine, whose admin sockets also serve stack traces.
func Roles(servers []Role, local func() []Role) []Part {
	return []Part{
		pages("metrics-servers.txt", "the metrics of the metadata servers", "/metrics", func() []Role { return servers }),
		pages("metrics-local.txt", "the metrics of the roles on this machine", "/metrics", local),
		// In this format, the stacks include no arguments.
		pages("goroutines.txt", "the stack traces of the roles on this machine", "/debug/pprof/goroutine?debug=1", local),
	}
}

var quotedValue = regexp.MustCompile(quoted)

// pages returns the part that holds one page of each role. Only the page's quoted values can be text of users.
func pages(name, about, path string, find func() []Role) Part {
	return Part{name, about, partTime, func(ctx context.Context) (content, error) {
		roles := find()
		if len(roles) == 0 {
			return nil, errors.New("no role was found: there is none, or only root can see it")
		}
		texts, errs := make([]string, len(roles)), make([]error, len(roles))
		var all sync.WaitGroup
		for i, r := range roles {
			all.Go(func() {
				var err error
				if texts[i], err = r.fetch(ctx, path); err != nil {
					errs[i] = fmt.Errorf("%s: %w", r.Name, err)
				}
			})
		}
		all.Wait()
		return func(s *scrubber) string {
			var text strings.Builder
			for i, r := range roles {
				if texts[i] != "" {
					fmt.Fprintf(&text, "# ==== %s\n%s\n", s.text(r.Name), quotedValue.ReplaceAllStringFunc(texts[i], s.value))
				}
			}
			return text.String()
		}, errors.Join(errs...)
	}}
}

func (r Role) fetch(ctx context.Context, path string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, r.URL+path, nil)
	if err != nil {
		return "", err
	}
	reply, err := r.Client.Do(request)
	if err != nil {
		return "", err
	}
	defer reply.Body.Close()
	if reply.StatusCode != http.StatusOK {
		return "", fmt.Errorf("HTTP status %d", reply.StatusCode)
	}
	return readLines(reply.Body)
}

// readLines reads up to maxPart bytes. If it cannot read to the end, it returns the complete lines and an error.
func readLines(r io.Reader) (string, error) {
	text, err := io.ReadAll(io.LimitReader(r, maxPart))
	if len(text) == maxPart {
		err = errCut
	}
	if err != nil {
		text = text[:bytes.LastIndexByte(text, '\n')+1]
	}
	return string(text), err
}
