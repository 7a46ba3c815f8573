package main

import (
	"context"
	"fmt"
	"io"

	"github.com/localsnap/localsnap/api/client"
)

// listTenants runs volume list --for-users.
func (c *volumeList) listTenants(ctx context.Context, a *access) error {
	volumes, err := collect(c.window, func(p client.Page) ([]client.Relative, error) {
		reply, err := get(ctx, a, a.api.ListTenantVolumes, client.TenantVolumesRequest{ForUsers: c.ForUsers, Label: c.Label, Page: p})
		return reply.Volumes, err
	})
	if err != nil {
		return err
	}
	return a.show(volumes, func(w io.Writer) error { return a.printWithSources(w, volumes) })
}

// printWithSources prints the table of volume list, with a column for the sources of the clones.
func (a *access) printWithSources(w io.Writer, volumes []client.Relative) error {
	unescaped := func(name string) string { return name } // the table escapes each cell
	files, sources := make([]client.FileInfo, len(volumes)), make(map[string]string)
	for i, v := range volumes {
		files[i], sources[v.ID] = v.FileInfo, "-"
		if v.Status != client.FileDone {
			sources[v.ID] = sourceText(v.Parent, v.Source, unescaped)
		}
	}

	defer a.explainRisks(files...)
	return printVolumes(w, files, optionalColumn{
		header: "SOURCE",
		needed: func(f client.FileInfo) bool { return f.Status != client.FileDone },
		text:   func(f client.FileInfo) string { return sources[f.ID] },
	})
}

// noteTenants tells a manager about volume list --for-users, because the other lists cover only one user. The command
// has already succeeded, so a failed query only omits the note.
func (a *access) noteTenants(ctx context.Context) {
	if !a.hasToken() {
		return
	}

	who, err := get(ctx, a, a.api.GetCaller, client.CallerRequest{})
	if err == nil && who.ForUsers != "" {
		fmt.Fprintln(a.err, plain(fmt.Sprintf("note: this list is that of user %s; for the volumes of all your tenants, run: localsnap volume list --for-users %s",
			a.User, argument(who.ForUsers))))
	}
}
