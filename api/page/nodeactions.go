package page

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/quote"
)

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

var maintainAction = action{
	Title: "Start maintenance", done: "Maintenance started.", home: "/nodes",
	Says:   "The other nodes take over this node's work. If the node is then shut down, its replicas are not rebuilt until the time is up.",
	Fields: []field{{Name: "Hours", Label: "Hours", Value: "4"}, pauseField},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		hours, err := strconv.ParseUint(form.Get("Hours"), 10, 16)
		if err != nil || hours == 0 {
			return "", fmt.Errorf("invalid duration %.64q: enter a whole number of hours", form.Get("Hours"))
		}
		return nodePage(form.Get("Name")), v.api.MaintainNode(ctx, client.MaintainNodeRequest{Name: form.Get("Name"), Seconds: hours * 3600, AllowPause: checked(form, "Pause")})
	},
}

var endMaintenanceAction = action{
	Title: "End maintenance", Says: "The node returns to normal service. If it is down, its replicas are rebuilt elsewhere.", done: "Maintenance ended.", home: "/nodes",
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return nodePage(form.Get("Name")), v.api.MaintainNode(ctx, client.MaintainNodeRequest{Name: form.Get("Name"), End: true})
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
		return drivePage(form.Get("Name")), v.api.RemoveDrive(ctx, client.RemoveDriveRequest{Name: form.Get("Name"), Cancel: true})
	},
}

var retireAction = action{
	Title: "Retire the node", Danger: true, done: "Retirement started.", home: "/nodes",
	Says: "Its replicas move to other nodes, its metadata server is removed, and its certificate is revoked. Nothing is erased. " +
		"A machine with a server keeps the key that signs certificates: erase its system disk before you give it away.",
	Fields: []field{{Name: "Dead", Label: "The machine is permanently down", Check: true}, degradedField},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		nodes, err := v.nodes(ctx)
		if n, _ := nodes.find(form.Name); n.Up {
			form.drop("Dead")
		}
		return err
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/nodes", v.api.RetireNode(ctx, client.RetireNodeRequest{Name: form.Get("Name"), Dead: checked(form, "Dead"), AllowDegraded: checked(form, "Degraded")})
	},
}

var keepNodeAction = action{
	Title: "Keep the node", Says: "The retirement is canceled, and its remaining drives receive replicas again.", done: "Retirement canceled.", home: "/nodes",
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return nodePage(form.Get("Name")), v.api.RetireNode(ctx, client.RetireNodeRequest{Name: form.Get("Name"), Cancel: true})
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
	Title: "Add a drive", Says: "Formatting needs root, so run the command on this node. It refuses a device that is in use or not blank.", home: "/nodes",
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		return offerDevices(ctx, v, form, "sudo localsnap drive add")
	},
}

var replaceDriveAction = action{
	Title: "Replace the drive", home: "/nodes",
	Says: "Formatting needs root, so run the command on the drive's node. It refuses a device that is in use or not blank. The old drive may be dead.",
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		return offerDevices(ctx, v, form, "sudo localsnap drive replace "+quote.Argument(form.Name))
	},
}

// offerDevices completes a command with each unused device of a node. The form names that node, or one of its drives.
func offerDevices(ctx context.Context, v *visitor, form *actionView, command string) error {
	nodes, err := v.nodes(ctx)
	for _, n := range nodes {
		if n.Name != form.Name && !slices.ContainsFunc(n.Drives, func(d client.Drive) bool { return d.Name == form.Name }) {
			continue
		}
		for _, d := range n.Unused {
			form.Copy = append(form.Copy, instruction{Text: describeDevice(d) + ":", Command: command + " " + quote.Argument(d.Device)})
		}
	}
	text := "For another device, a partition or a directory:"
	if len(form.Copy) == 0 {
		text = "The node reports no unused device. Replace DEVICE with a blank device or partition, or with a directory:"
	}
	form.Copy = append(form.Copy, instruction{Text: text, Command: command + " DEVICE"})
	return err
}

// describeDevice returns the facts by which an operator recognizes a device.
func describeDevice(d client.UnusedDevice) string {
	text := strings.TrimSpace(bytesize.About(d.Size) + " " + strings.ToUpper(d.Medium))
	if d.Model != "" {
		text += ", " + d.Model
	}
	if d.Serial != "" {
		text += ", serial " + d.Serial
	}
	return text
}

const withoutTLS = "the cluster does not use TLS, so it has no join tokens: start localsnap node with --servers instead"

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
		if v.invite == nil {
			form.Obstacle = withoutTLS
		}
		nodes, nodesErr := v.nodes(ctx)
		if !slices.ContainsFunc(nodes, func(n client.Node) bool { return !n.Up }) {
			form.drop("Replace")
		}
		return cmp.Or(err, nodesErr)
	},
	reveal: func(ctx context.Context, v *visitor, form url.Values) ([]string, error) {
		request := client.CreateJoinTokenRequest{Name: form.Get("Name"), Roles: form.Get("Roles"), Address: []string{strings.TrimSpace(form.Get("Address"))}}
		request.Replace = checked(form, "Replace")
		if v.invite == nil {
			return nil, errors.New(withoutTLS)
		}
		token, err := v.invite(ctx, v.api, request)
		command := "sudo localsnap node join"
		if strings.Contains(request.Roles, "chunkserver") {
			command += " --drive DEVICE"
		}
		return []string{command, token}, err
	},
}
