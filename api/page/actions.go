package page

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
)

// action is something that people do with a volume or snapshot. Its form says what will happen,
// and asks for what is missing.
type action struct {
	Title  string // of the form, and of its button
	Says   string // what will happen
	Danger bool   // something is lost by it
	Fields []field
	done   string // is said when it is done
	purges bool   // it destroys dependent clones in /RecycleBin, so its form lists them

	// do carries out a form, and returns the page to go on with.
	do func(ctx context.Context, v *visitor, form url.Values) (next string, err error)
}

// field is what a form asks for. What the form is about is given: File, and Name for a snapshot.
type field struct {
	Name, Label, Hint string
	Value             string        // at first
	now               func() string // gives the Value, if that depends on the time
	Admin             bool          // only administrators are asked for it
	Check             bool          // yes or no
}

// volumePage is where most forms lead when they are done.
func volumePage(file string) string { return link("/volume", "file", file) }

// today is a name for a snapshot of now.
func today() string { return time.Now().UTC().Format("2006-01-02-1504") }

// actions are all forms, by the names that their addresses have.
var actions = map[string]action{
	"create": {
		Title: "Create a volume", Says: "The volume can be used at once. It takes room only as it is written.", done: "The volume is there.",
		Fields: []field{
			{Name: "File", Label: "Path", Hint: "/vol, or /team/vol if there is a directory /team", Value: "/"},
			{Name: "Size", Label: "Size", Hint: "a whole number of GiB, as in 10G or 1T", Value: "10G"},
			{Name: "Owner", Label: "Owner", Hint: "the user that it belongs to", Admin: true},
		},
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			size, err := sizeOf(form)
			if err != nil {
				return "", err
			}
			file := form.Get("File")
			return volumePage(file), v.api.CreateFile(ctx, client.CreateFileRequest{User: cmp.Or(v.owner(form), v.user()), File: file, Size: size})
		},
	},
	"extend": {
		Title: "Make it larger", Says: "Snapshots keep their size. Clients that have the volume open see its new size when they connect again.", done: "The volume is larger now.",
		Fields: []field{{Name: "Size", Label: "New size", Hint: "a whole number of GiB, as in 20G"}},
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			size, err := sizeOf(form)
			if err != nil {
				return "", err
			}
			return volumePage(form.Get("File")), v.api.Extend(ctx, client.ExtendRequest{User: v.user(), File: form.Get("File"), Size: size})
		},
	},
	"snapshot": {
		Title: "Take a snapshot", Says: "The snapshot keeps what the volume has now. Whoever writes to the volume goes on.", done: "The snapshot is taken.",
		Fields: []field{{Name: "Name", Label: "Name", Hint: "by which you will know it", now: today}},
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			// The API would treat an existing name as a retry and report the old snapshot as new.
			file, name := form.Get("File"), form.Get("Name")
			found, err := v.api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: v.user(), File: file, Name: name})
			if err == nil && name != "" && found.TotalCount > 0 {
				return "", fmt.Errorf("%s@%s already exists: choose another name", file, name)
			}
			if err != nil && !client.Refused(err, client.NotExist) {
				return "", err
			}
			_, err = v.api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: v.user(), File: file, Name: name})
			return volumePage(file), err
		},
	},
	"clone": {
		Title: "Clone", Says: "A new volume with the same content. It can be used at once, and takes room only for what is written to it.", done: "The clone is there.",
		Fields: []field{
			{Name: "Destination", Label: "Path of the new volume", Hint: "as in /copy"},
			{Name: "Flatten", Label: "Make it independent of its source, which copies nothing twice", Check: true},
		},
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			request := client.CloneRequest{File: form.Get("File"), Name: form.Get("Name"), Destination: form.Get("Destination")}
			if request.Name == "" {
				request.File, request.Source, request.Lazy = "", form.Get("File"), true
			}
			source, err := v.api.ListFile(ctx, client.ListFileRequest{User: v.user(), File: form.Get("File")})
			if err != nil {
				return "", err
			}
			for _, info := range source.FileInfos {
				request.User = info.User // whoever clones it
			}
			if _, err := v.api.Clone(ctx, request); err != nil || form.Get("Flatten") == "" {
				return volumePage(request.Destination), err
			}
			return volumePage(request.Destination), v.api.Flatten(ctx, client.FlattenRequest{User: v.user(), File: request.Destination})
		},
	},
	"flatten": {
		Title: "Make it independent", Says: "The clone gets everything that it still reads from its parent, while it is in use. Then its parent can be deleted.", done: "It is being made independent.",
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			return volumePage(form.Get("File")), v.api.Flatten(ctx, client.FlattenRequest{User: v.user(), File: form.Get("File")})
		},
	},
	"rollback": {
		Title: "Roll back", Says: "The volume gets the content of this snapshot again. What was written since then stays as a snapshot for a day, unless this cluster is set otherwise.", Danger: true, done: "The volume is as it was.",
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			_, err := v.api.Recover(ctx, client.RecoverRequest{User: v.user(), File: form.Get("File"), Name: form.Get("Name")})
			return volumePage(form.Get("File")), err
		},
	},
	"delete-snapshot": {
		Title: "Delete the snapshot", Says: "It can't be had back.", Danger: true, done: "The snapshot is being deleted.", purges: true,
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			err := v.api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: v.user(), File: form.Get("File"), Name: form.Get("Name")})
			return volumePage(form.Get("File")), err
		},
	},
	"delete": {
		Title: "Delete", Danger: true, done: "The volume is deleted.", purges: true, do: deleteVolume,
		Says: "The volume moves to /RecycleBin. You can restore it until the cluster's retention period ends: one hour by default, immediately if it is set to 0.",
	},
	"purge": {
		Title: "Delete permanently", Danger: true, done: "Volume permanently deleted.", do: deleteVolume,
		Says: "The volume's data is destroyed. This cannot be undone.",
	},
	"restore": {
		Title: "Restore", Says: "The volume goes back to where it was.", done: "The volume is back.",
		do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
			return "/volumes", v.api.RestoreFile(ctx, client.RestoreFileRequest{User: v.user(), File: form.Get("File")})
		},
	},
}

func deleteVolume(ctx context.Context, v *visitor, form url.Values) (string, error) {
	return "/volumes", v.api.DeleteFile(ctx, client.DeleteFileRequest{User: v.user(), File: form.Get("File")})
}

// findAction returns the action that r asks for, and its name. Whether a deletion is permanent
// depends on where the volume is, so the path and not the link selects between delete and purge.
func findAction(r *http.Request) (name string, a action, ok bool) {
	name = r.PathValue("action")
	if name == "delete" || name == "purge" {
		name = "delete"
		if inTrash(r.FormValue("File")) {
			name = "purge"
		}
	}
	a, ok = actions[name]
	return name, a, ok
}

// purged returns the clones in /RecycleBin that the action would destroy, and a digest that
// identifies them. Both are empty if there are none.
func (a action) purged(r *http.Request, v *visitor) (clones []client.FileInfo, digest string, err error) {
	if !a.purges {
		return nil, "", nil
	}
	reply, err := v.api.Children(r.Context(), client.ChildrenRequest{User: v.user(), File: r.FormValue("File"), Name: r.FormValue("Name")})
	if client.Refused(err, client.NotExist) || client.Refused(err, client.NotSupported) { // already deleted, or a directory
		return nil, "", nil
	}
	if err != nil || len(reply.Deleted) == 0 {
		return nil, "", err
	}
	hash := sha256.New()
	for _, clone := range reply.Deleted {
		fmt.Fprintln(hash, clone.ID)
	}
	return reply.Deleted, hex.EncodeToString(hash.Sum(nil)), nil
}

// owner is whom an administrator makes something for.
func (v *visitor) owner(form url.Values) string {
	if v.Admin {
		return form.Get("Owner")
	}
	return ""
}

// sizeOf returns the size in a form, in GiB.
func sizeOf(form url.Values) (uint64, error) {
	var size bytesize.GiB
	err := size.UnmarshalText([]byte(form.Get("Size")))
	return uint64(size), err
}

// actionView is a form.
type actionView struct {
	action
	Action     string // its name
	File, Name string // what it is about
	Back       string
	Refusal    string // why it was not done

	Purged     []client.FileInfo // clones in /RecycleBin that the action destroys
	MorePurged int               // further ones that are not listed
	Digest     string            // identifies all of them; the form posts it back as confirmation
}

// ask shows the form of an action.
func (p *page) ask(w http.ResponseWriter, r *http.Request, v *visitor) {
	p.form(w, r, v, http.StatusOK, "")
}

// act carries out an action.
func (p *page) act(w http.ResponseWriter, r *http.Request, v *visitor) {
	name, a, ok := findAction(r)
	if !ok {
		http.NotFound(w, r)
		return
	}
	_, digest, err := a.purged(r, v)
	if err == nil && digest != "" && digest != r.PostFormValue("Purged") {
		err = errors.New("the list of deleted clones has changed: review it and confirm again")
	}
	var next string
	if err == nil {
		next, err = a.do(r.Context(), v, r.PostForm)
	}
	if err != nil {
		p.form(w, r, v, http.StatusConflict, reason(err))
		return
	}
	separator := "?"
	if u, err := url.Parse(next); err == nil && u.RawQuery != "" {
		separator = "&"
	}
	http.Redirect(w, r, fmt.Sprint(next, separator, "done=", name), http.StatusSeeOther)
}

func (p *page) form(w http.ResponseWriter, r *http.Request, v *visitor, status int, refusal string) {
	name, a, ok := findAction(r)
	if !ok {
		http.NotFound(w, r)
		return
	}
	body := actionView{action: a, Action: name, File: r.FormValue("File"), Name: r.FormValue("Name"), Refusal: refusal, Back: "/volumes"}
	if body.File != "" && name != "create" {
		body.Back = volumePage(body.File)
	}
	purged, digest, err := a.purged(r, v)
	if err != nil && refusal == "" {
		p.fail(w, r, v, err)
		return
	}
	body.Digest = digest
	body.MorePurged, body.Purged = cut(purged)
	body.Fields = nil
	for _, f := range a.Fields {
		if f.Admin && !v.Admin {
			continue
		}
		if f.now != nil {
			f.Value = f.now()
		}
		if f.Name == "Owner" {
			f.Value = v.user()
		}
		if typed, ok := r.Form[f.Name]; ok {
			f.Value = typed[0]
		}
		body.Fields = append(body.Fields, f)
	}
	p.show(w, r, status, "action", view{Title: a.Title, At: "/volumes", Visitor: v, Body: body})
}
