package page

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/internal/quote"
)

// nodesView is the data of the first page.
type nodesView struct {
	clusterView
	client.NodesReply
	Leader       string // ID of the server
	MoreFindings int    // including all notes
}

// maxFindings limits the findings on the first page, so that the nodes stay in view.
const maxFindings = 3

// nodes shows the machines and their drives.
func (p *page) nodes(w http.ResponseWriter, r *http.Request, v *visitor) {
	now, evidence, err := p.observer.Look(r.Context(), v.api)
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	body := nodesView{clusterView: newClusterView(now, evidence), NodesReply: evidence.Nodes}
	all := len(body.Findings)
	body.Findings = slices.DeleteFunc(body.Findings[:min(all, maxFindings)], func(f doctor.Finding) bool { return f.Severity == doctor.Note })
	body.MoreFindings = all - len(body.Findings)
	for _, s := range now.Servers {
		if s.Role == client.ServerLeader {
			body.Leader = s.ID
		}
	}
	p.show(w, r, http.StatusOK, "nodes", view{Title: "Nodes", At: "/nodes", Visitor: v, Body: body})
}

// metadataBackup serves a file for localsnap cluster restore.
func (p *page) metadataBackup(w http.ResponseWriter, r *http.Request, v *visitor) {
	reply, err := v.api.GetBackup(r.Context(), client.GetBackupRequest{})
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Disposition", `attachment; filename="localsnap-metadata-`+today()+`"`)
	w.Write(reply.File) // fails only if the browser has disconnected
}

var (
	degradedField = field{Name: "Degraded", Label: "Proceed even if fewer replicas or servers remain than the cluster should have", Check: true}
	pauseField    = field{Name: "Pause", Label: "Proceed even if I/O pauses while a node is down", Check: true}
)

// checked reports whether a form's checkbox is set.
func checked(form url.Values, name string) bool { return form.Get(name) != "" }

var maintainAction = action{
	Title: "Start maintenance", done: "Maintenance started.", home: "/nodes",
	Says:   "The leadership and the primaries move to other nodes. If the node is then shut down, its replicas are not rebuilt until the time is up.",
	Fields: []field{{Name: "Hours", Label: "Hours", Value: "4"}, pauseField},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		hours, err := strconv.ParseUint(form.Get("Hours"), 10, 16)
		if err != nil || hours == 0 {
			return "", fmt.Errorf("invalid duration %.64q: enter a whole number of hours", form.Get("Hours"))
		}
		return "/nodes", v.api.MaintainNode(ctx, client.MaintainNodeRequest{Name: form.Get("Name"), Seconds: hours * 3600, AllowPause: checked(form, "Pause")})
	},
}

var endMaintenanceAction = action{
	Title: "End maintenance", Says: "The node returns to normal service. If it is down, its replicas are rebuilt elsewhere.", done: "Maintenance ended.", home: "/nodes",
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/nodes", v.api.MaintainNode(ctx, client.MaintainNodeRequest{Name: form.Get("Name"), End: true})
	},
}

var removeDriveAction = action{
	Title: "Remove the drive", Says: "Its replicas move to other drives. The cluster then stops and forgets it. Nothing is erased.", Danger: true, done: "Removal started.", home: "/nodes",
	Fields: []field{degradedField},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/nodes", v.api.RemoveDrive(ctx, client.RemoveDriveRequest{Name: form.Get("Name"), AllowDegraded: checked(form, "Degraded")})
	},
}

var keepDriveAction = action{
	Title: "Keep the drive", Says: "The removal is canceled, and the drive receives replicas again.", done: "Removal canceled.", home: "/nodes",
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/nodes", v.api.RemoveDrive(ctx, client.RemoveDriveRequest{Name: form.Get("Name"), Cancel: true})
	},
}

var retireAction = action{
	Title: "Retire the node", Danger: true, done: "Retirement started.", home: "/nodes",
	Says: "Its replicas move to other nodes, its metadata server is removed, and its certificate is revoked. Nothing is erased. " +
		"A machine with a server keeps the key that signs certificates: erase its system disk before you give it away.",
	Fields: []field{{Name: "Dead", Label: "The machine is permanently down", Check: true}, degradedField},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/nodes", v.api.RetireNode(ctx, client.RetireNodeRequest{Name: form.Get("Name"), Dead: checked(form, "Dead"), AllowDegraded: checked(form, "Degraded")})
	},
}

var keepNodeAction = action{
	Title: "Keep the node", Says: "The retirement is canceled, and its remaining drives receive replicas again.", done: "Retirement canceled.", home: "/nodes",
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/nodes", v.api.RetireNode(ctx, client.RetireNodeRequest{Name: form.Get("Name"), Cancel: true})
	},
}

var restartAction = action{
	Title: "Restart the cluster", done: "Restart started.", home: "/nodes", Fields: []field{pauseField},
	Says: "The nodes restart one at a time, the leader last, and each resyncs before the next. After you have installed a new package, this is the upgrade.",
	Link: option{"/metadata-backup", "First download a backup of the metadata, because a new format cannot be undone."},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/nodes", v.api.RestartCluster(ctx, client.RestartClusterRequest{AllowPause: checked(form, "Pause")})
	},
}

var cancelRestartAction = action{
	Title: "Cancel the restart", Says: "No further node is restarted.", done: "Restart canceled.", home: "/nodes",
	do: func(ctx context.Context, v *visitor, _ url.Values) (string, error) {
		return "/nodes", v.api.RestartCluster(ctx, client.RestartClusterRequest{Cancel: true})
	},
}

var addDriveAction = action{
	Title: "Add a drive", Says: "Formatting needs root, so run this on the node. DEVICE is a blank device such as /dev/sdb, or a directory.", home: "/nodes",
	prepare: func(_ context.Context, _ *visitor, form *actionView) error {
		form.Copy = []string{"sudo localsnap drive add DEVICE"}
		return nil
	},
}

var replaceDriveAction = action{
	Title: "Replace the drive", home: "/nodes",
	Says: "Formatting needs root, so run this on the drive's node. DEVICE is a blank device such as /dev/sdb, or a directory. The old drive may be dead.",
	prepare: func(_ context.Context, _ *visitor, form *actionView) error {
		form.Copy = []string{"sudo localsnap drive replace " + quote.Argument(form.Name) + " DEVICE"}
		return nil
	},
}

var addNodeAction = action{
	Title: "Add a node", Says: "This creates a join token, which one machine can use within an hour.", home: "/nodes",
	revealed: "Install the package on the new machine, run this command there, and paste the token below it. The token is not shown again.",
	Fields: []field{
		{Name: "Name", Label: "Name", Hint: "For example m4"},
		{Name: "Address", Label: "Address", Hint: "The IP address or DNS name at which the other nodes reach it"},
		{Name: "Roles", Label: "Roles", Options: []option{
			{"chunkserver,gateway", "Stores and uses volumes"}, {"server,chunkserver,gateway", "Stores and uses volumes, and is a metadata server"},
			{"gateway", "Only uses volumes"}, {"server", "Only a metadata server (a witness)"},
		}, Hint: "A cluster should have three metadata servers."},
		{Name: "Replace", Label: "It replaces the dead node of that name, which is retired", Check: true},
	},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		reply, err := v.api.ListServers(ctx, client.ListServersRequest{})
		if len(reply.Servers) < 3 {
			form.field("Roles").Value = "server,chunkserver,gateway"
		}
		return err
	},
	reveal: func(ctx context.Context, v *visitor, form url.Values) ([]string, error) {
		request := client.CreateJoinTokenRequest{Name: form.Get("Name"), Roles: form.Get("Roles"), Address: []string{strings.TrimSpace(form.Get("Address"))}}
		request.Replace = checked(form, "Replace")
		if v.invite == nil {
			return nil, errors.New("the cluster does not use TLS, so it has no join tokens: start localsnap node with --servers instead")
		}
		token, err := v.invite(ctx, v.api, request)
		command := "sudo localsnap node join"
		if strings.Contains(request.Roles, "chunkserver") {
			command += " --drive DEVICE"
		}
		return []string{command, token}, err
	},
}
