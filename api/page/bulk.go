package page

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// A bulk action applies to the rows that the visitor has selected in a list. The list sends their IDs to a
// confirmation, which names them. The action then calls the API once for each row. The API therefore checks
// the visitor's rights for each row, and one row can fail without the others.

// maxSelected is the number of rows that one bulk action accepts.
const maxSelected = pageRows

// bulkAction is an operation on several volumes or snapshots.
type bulkAction struct {
	Title   string // heading and button label
	Done    string // the result of an item that has succeeded
	Danger  bool
	Fields  []field
	deletes bool // the confirmation lists the obstacles, and the deleted clones that are destroyed too

	says func(*visitor) string
	// find returns the target with an ID, or an error if the action does not apply to it.
	find func(v *visitor, ctx context.Context, id string) (target, error)
	// obstacle, if set, predicts a failure of an action that does not delete.
	obstacle obstacleFinder
	do       func(ctx context.Context, v *visitor, t target, form url.Values) error
}

// bulkActions holds the bulk actions, by the last element of their URL path.
var bulkActions = map[string]bulkAction{
	"snapshot": {
		Title: "Take snapshots", Done: "snapshot created", Fields: []field{snapshotNameField}, find: (*visitor).liveVolume,
		says: always("Each volume gets a snapshot with this name, one after the other. For snapshots of one instant, name the volumes in one localsnap snapshot create."),
		do: func(ctx context.Context, v *visitor, t target, form url.Values) error {
			return v.takeSnapshot(ctx, t.File, form.Get("Name"))
		},
	},
	"delete": {
		Title: "Delete volumes", Done: "deleted", Danger: true, deletes: true, find: (*visitor).liveVolume, do: deleteTarget,
		says: (*visitor).recycling,
	},
	"purge": {
		Title: "Delete permanently", Done: "permanently deleted", Danger: true, deletes: true, find: (*visitor).deletedVolume, do: deleteTarget,
		says: always("The data of these volumes is destroyed. This cannot be undone."),
	},
	"restore": {
		Title: "Restore volumes", Done: "restored", find: (*visitor).deletedVolume, obstacle: ifPathTaken,
		says: always("The deletions are undone, and the volumes are usable at their original paths."),
		do: func(ctx context.Context, v *visitor, t target, _ url.Values) error {
			return v.api.RestoreFile(ctx, client.RestoreFileRequest{User: v.user(), File: t.File})
		},
	},
	"delete-snapshots": {
		Title: "Delete snapshots", Done: "deleted", Danger: true, deletes: true, find: (*visitor).snapshot, do: deleteTarget,
		says: always("These snapshots are deleted permanently. This cannot be undone."),
	},
}

func always(text string) func(*visitor) string { return func(*visitor) string { return text } }

func deleteTarget(ctx context.Context, v *visitor, t target, _ url.Values) error {
	return v.delete(ctx, t)
}

// liveVolume returns the volume with an ID, unless it is in the recycle bin. A volume keeps its ID there, and
// a form that is sent twice must not delete it permanently.
func (v *visitor) liveVolume(ctx context.Context, id string) (target, error) {
	t, err := v.findVolume(ctx, client.ListFileRequest{ID: id})
	if err == nil && inTrash(t.File) {
		err = &client.Error{Code: client.InvalidStatus, Detail: "it is already in the recycle bin"}
	}
	return t, err
}

// deletedVolume returns the volume with an ID, if it is in the recycle bin.
func (v *visitor) deletedVolume(ctx context.Context, id string) (target, error) {
	t, err := v.findVolume(ctx, client.ListFileRequest{ID: id})
	if err == nil && !inTrash(t.File) {
		err = &client.Error{Code: client.InvalidStatus, Detail: "it is not in the recycle bin"}
	}
	return t, err
}

// snapshot returns the snapshot with a UUID.
func (v *visitor) snapshot(ctx context.Context, id string) (target, error) {
	return v.findSnapshot(ctx, client.SnapshotInfoRequest{UUID: id})
}

// bulkView is the data of the confirmation of a bulk action, and of its result.
type bulkView struct {
	bulkAction
	Action string // its name
	Says   string
	Back   string // the list

	Selected []selected
	Omitted  int // selected rows to which the action no longer applies
	Outcomes []outcome
	Failed   int
}

// selected is one line of a confirmation.
type selected struct {
	target
	deletion
}

// outcome is one line of a result.
type outcome struct{ Label, Failure string }

// Possible reports whether the action can succeed for any of the selected rows.
func (b *bulkView) Possible() bool {
	return slices.ContainsFunc(b.Selected, func(s selected) bool { return s.Obstacle == "" })
}

// newBulkView checks the request for a bulk action, and returns the IDs that it selects.
func newBulkView(r *http.Request, v *visitor) (*bulkView, []string, error) {
	name, back := r.PathValue("action"), r.FormValue("back")
	a, known := bulkActions[name]
	ids := r.Form["ID"]
	switch {
	case !known:
		return nil, nil, &client.Error{Code: client.NotExist, Detail: fmt.Sprintf("the action %.64q does not exist", name)}
	case v.ReadOnly:
		return nil, nil, errReadOnly
	case len(ids) == 0:
		return nil, nil, &client.Error{Code: client.InvalidArgument, Detail: "nothing is selected: go back, and check the boxes of some rows"}
	case len(ids) > maxSelected:
		return nil, nil, &client.Error{Code: client.InvalidArgument, Detail: fmt.Sprintf("%d rows are selected, but the limit is %d: select fewer", len(ids), maxSelected)}
	}
	if !ours(back) {
		back = "/volumes"
	}
	return &bulkView{bulkAction: a, Action: name, Says: a.says(v), Back: back}, ids, nil
}

// confirmBulk renders the confirmation of a bulk action.
func (p *page) confirmBulk(w http.ResponseWriter, r *http.Request, v *visitor) {
	body, ids, err := newBulkView(r, v)
	if err == nil {
		err = body.describe(r.Context(), v, ids)
	}
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	body.Fields = slices.Clone(body.Fields)
	fillIn(body.Fields, r, v)
	p.show(w, r, http.StatusOK, "bulk", view{Title: body.Title, At: "/volumes", Visitor: v, Body: body})
}

// describe looks up the selected rows.
func (b *bulkView) describe(ctx context.Context, v *visitor, ids []string) error {
	for i, id := range ids {
		if slices.Contains(ids[:i], id) {
			continue
		}
		s, err := b.describeRow(ctx, v, id)
		switch {
		case err == nil:
			b.Selected = append(b.Selected, s)
		case client.IsFinalRefusal(err):
			b.Omitted++
		default:
			return err
		}
	}
	return nil
}

func (a bulkAction) describeRow(ctx context.Context, v *visitor, id string) (s selected, err error) {
	s.target, err = a.find(v, ctx, id)
	switch {
	case err != nil:
	case a.deletes:
		s.deletion, err = v.describeDeletion(ctx, s.target)
	case a.obstacle != nil:
		s.Obstacle, err = a.obstacle.at(ctx, v, s.File)
	}
	return s, err
}

// actBulk executes a confirmed bulk action, and renders the result of each item.
func (p *page) actBulk(w http.ResponseWriter, r *http.Request, v *visitor) {
	body, ids, err := newBulkView(r, v)
	labels, digests := r.PostForm["Label"], r.PostForm["Purged"]
	complete := len(labels) == len(ids) && len(digests) == len(ids)
	if err == nil && !complete {
		err = &client.Error{Code: client.InvalidArgument, Detail: "the form is incomplete: select the rows again"}
	}
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	for i, id := range ids {
		result := outcome{Label: labels[i]}
		if err := body.apply(r.Context(), v, confirmed{id, labels[i], digests[i]}, r.PostForm); err != nil {
			result.Failure = reason(err)
			body.Failed++
		}
		body.Outcomes = append(body.Outcomes, result)
	}
	slices.SortStableFunc(body.Outcomes, byName(func(o outcome) string { return first(o.Failure != "") }))
	p.show(w, r, http.StatusOK, "outcomes", view{Title: body.Title, At: "/volumes", Visitor: v, Body: body})
}

// confirmed is one item as the confirmation has shown it: its ID, its name, and the Digest of its deletion.
type confirmed struct{ id, label, digest string }

// apply executes the action for one item, if that is still as the confirmation has described it.
func (a bulkAction) apply(ctx context.Context, v *visitor, c confirmed, form url.Values) error {
	if ctx.Err() != nil {
		return errors.New("not attempted, because the time for this page ran out: select it again")
	}
	t, err := a.find(v, ctx, c.id)
	switch {
	case client.Refused(err, client.NotExist):
		return errGone
	case err != nil:
		return err
	case t.Label() != c.label:
		return fmt.Errorf("it has been renamed to %s", t.Label())
	}
	if a.deletes {
		if err := v.checkPurged(ctx, t, c.digest); err != nil {
			return err
		}
	}
	err = a.do(ctx, v, t, form)
	if err != nil && !client.IsFinalRefusal(err) {
		return fmt.Errorf("the result is unknown, so check the list: %s", reason(err))
	}
	return err
}
