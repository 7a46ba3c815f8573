package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

type volumeShow struct {
	Path string `arg:"" help:"Volume or directory path."`
}

func (*volumeShow) Help() string {
	return "Shows a volume's parent, snapshots, schedule, rate limit, attachments and last backup. For example:\n\n  localsnap volume show /vol"
}

// volumeDetails is the output of volume show.
type volumeDetails struct {
	client.FileInfo
	Parent       *client.Snapshot     `json:",omitempty"` // the snapshot that an unflattened clone reads from
	Source       *client.CloneSource  `json:",omitempty"` // set if that snapshot was deleted, or belongs to another user
	Snapshots    []client.Snapshot    `json:",omitempty"` // oldest first
	Attachments  []client.Attachment  `json:",omitempty"`
	Reservations []client.Reservation `json:",omitempty"`

	nodes []client.Node // only an administrator can list them
}

func (c *volumeShow) Run(ctx context.Context, a *access) error {
	info, err := a.volume(ctx, c.Path)
	if err != nil {
		return err
	}
	d := volumeDetails{FileInfo: info}
	if info.Type != client.Volume {
		return a.show(d, func(w io.Writer) error { return printVolumes(w, []client.FileInfo{info}) })
	}
	if err := d.fetch(ctx, a); err != nil {
		return advise(err, c.Path)
	}
	return a.show(d, d.print)
}

// fetch fills in everything but the FileInfo.
func (d *volumeDetails) fetch(ctx context.Context, a *access) (err error) {
	if d.Status != client.FileDone {
		family, err := get(ctx, a, a.api.GetFamily, client.FamilyRequest{User: a.User, File: d.File})
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(family.Family, func(r client.Relative) bool { return r.File == d.File }); i >= 0 {
			d.Parent, d.Source = family.Family[i].Parent, family.Family[i].Source
		}
	}
	d.Snapshots, err = collect(window{}, func(p client.Page) ([]client.Snapshot, error) {
		reply, err := get(ctx, a, a.api.GetFileSnapshotInfo, client.SnapshotInfoRequest{User: a.User, File: d.File, Made: true, Page: p})
		return reply.Snapshots, err
	})
	if err != nil {
		return err
	}
	d.Reservations, err = collect(window{}, func(p client.Page) ([]client.Reservation, error) {
		reply, err := get(ctx, a, a.api.GetReservations, client.ReservationsRequest{User: a.User, File: d.File, Page: p})
		return reply.Reservations, err
	})
	if err != nil {
		return err
	}
	open, err := get(ctx, a, a.api.GetAttachments, client.VolumeAttachmentsRequest{User: a.User, File: d.File})
	if err != nil {
		return err
	}
	d.Attachments = open.Attachments
	if len(d.Attachments) > 0 && !a.JSON {
		reply, _ := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{}) // on failure, the clients are shown without their nodes
		d.nodes = reply.Nodes
	}
	return nil
}

// showMost is the number of snapshots, and of attachments, that volume show prints.
const showMost = 5

func (d *volumeDetails) print(w io.Writer) error {
	if err := printVolumes(w, []client.FileInfo{d.FileInfo}); err != nil {
		return err
	}
	var f form
	f.add("pool", word(poolOf(d.FileInfo)))
	if d.Move != nil {
		f.add("move", fmt.Sprintf("to pool %s: %s", word(d.Move.Pool), d.Move.Status()))
	}
	f.add("parent", d.parentText())
	f.add("snapshots", d.snapshotLines()...)
	f.add("schedule", scheduleWords(d.Schedule))
	limit := "none"
	if d.Limit != nil {
		limit = limitText(*d.Limit)
	}
	f.add("limit", limit)
	f.add("last backup", backupText(d.FileInfo))
	f.add("attached", d.attachmentLines()...)
	if d.Risk != "" {
		f.add("at risk", plain(d.Risk))
	}
	fmt.Fprintln(w)
	return f.print(w)
}

func (d *volumeDetails) parentText() string {
	if d.Status == client.FileDone {
		return "none"
	}
	return sourceText(d.Parent, d.Source, word)
}

// sourceText describes the snapshot from which an unflattened clone reads. It passes each name through escape.
func sourceText(parent *client.Snapshot, source *client.CloneSource, escape func(string) string) string {
	switch {
	case source != nil && source.Name != "":
		return escape(source.File+"@"+source.Name) + sourceState(*source)
	case parent == nil:
		return "a volume of another user"
	case parent.Name == "":
		return fmt.Sprintf("%s, as of %s", escape(parent.File), timeText(parent.Time))
	}
	return escape(parent.File + "@" + parent.Name)
}

func sourceState(s client.CloneSource) string {
	switch {
	case !s.Foreign:
		return " (deleted)"
	case s.Gone:
		return " (no longer shared)"
	}
	return " (shared)"
}

func (d *volumeDetails) snapshotLines() (lines []string) {
	for _, s := range slices.Backward(d.Snapshots) {
		if len(lines) == showMost {
			return append(lines, fmt.Sprintf("and %d older: localsnap snapshot list %s", len(d.Snapshots)-showMost, argument(d.File)))
		}
		line := timeText(s.Time) + "  " + word(s.Name)
		if state := snapshotState(s); state != "ready" {
			line += " (" + state + ")"
		}
		lines = append(lines, line)
	}
	if len(lines) == 0 {
		return []string{"none"}
	}
	return lines
}

// attachmentLines describes each disk, and each NBD client that is not a disk.
func (d *volumeDetails) attachmentLines() (lines []string) {
	describe := func(snapshot string, readonly bool, parts ...string) {
		mode := "read-write"
		if snapshot != "" {
			mode = "snapshot " + word(snapshot)
		} else if readonly {
			mode = "read-only"
		}
		lines = append(lines, mode+", "+strings.Join(parts, ", "))
	}
	connected := make(map[string]bool) // by reservation
	for _, a := range d.Attachments {
		connected[a.Reservation] = connected[a.Reservation] || a.Connected
	}
	for _, r := range d.Reservations {
		parts := []string{"disk on " + word(r.Machine)}
		if r.Purpose != "" {
			parts = append(parts, "for "+word(r.Purpose))
		}
		if !connected[r.UUID] {
			parts = append(parts, "not connected")
		}
		describe(r.Name, r.Readonly, parts...)
	}
	for _, a := range d.Attachments {
		if a.Reservation != "" {
			continue
		}
		if a.Gateway == fsm.UnknownGateway {
			lines = append(lines, "no known client; not fenced yet after the restore of the metadata")
			continue
		}

		parts := []string{"NBD client"}
		if i := slices.IndexFunc(d.nodes, func(n client.Node) bool { return n.Gateway == a.Gateway }); i >= 0 {
			parts[0] += " at " + word(d.nodes[i].Name)
		}
		if !a.Connected {
			parts = append(parts, "gateway unreachable")
		}
		describe(a.Snapshot, a.Readonly, parts...)
	}
	switch {
	case len(lines) > showMost:
		return append(lines[:showMost], fmt.Sprintf("and %d more; --json lists all", len(lines)-showMost))
	case len(lines) > 0:
		return lines
	}
	return []string{"no"}
}
