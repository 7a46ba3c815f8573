package page

import (
	"context"
	"net/http"
	"net/url"
)

// action is an operation and its confirmation form.
type action struct {
	Title  string // heading and button label
	Says   string // explains the effect
	Danger bool   // the action can lose data
	Fields []field
	Link   option // a step to take first, if any: its URL and label
	done   string // confirmation shown afterward
	home   string // page of the action's object, unless that is a volume

	admin   bool // only administrators get the form
	pinned  bool // the form records the ID of its volume or snapshot, and fails if another one has taken the name
	deletes bool // the form lists what prevents the deletion, and the deleted clones that it destroys

	// prepare, if set, fills in the current values and the choices of a form.
	prepare func(ctx context.Context, v *visitor, form *actionView) error
	// do executes a submitted form and returns the URL to redirect to.
	do func(ctx context.Context, v *visitor, form url.Values) (next string, err error)
	// reveal replaces do in an action that returns secrets. They are shown once, with the text revealed.
	// An action with neither only shows commands.
	reveal   func(ctx context.Context, v *visitor, form url.Values) (lines []string, err error)
	revealed string
}

// field is an input of a form. The form's object is passed separately, as File and Name.
type field struct {
	Name, Label, Hint string
	Value             string        // initial value
	now               func() string // computes an initial value that depends on the time
	Admin             bool          // shown only to administrators
	Check             bool          // a checkbox
	Hidden            bool          // passes a value from the link to the submission
	Optional          bool          // may be empty
	Options           []option      // the choices, if it is a list
	size              bool          // a size, which is rounded up
	secret            bool          // a credential, which is not filled in again after a refusal
}

type option struct{ Value, Label string }

// actionNamed returns the action whose URL path ends with name.
func actionNamed(name string) (a action, ok bool) {
	if a, ok = adminActions[name]; ok {
		a.admin = true
		return a, true
	}
	a, ok = volumeActions[name]
	return a, ok
}

// adminActions holds the forms that the API accepts only from administrators.
var adminActions = map[string]action{
	"limit":            limitAction,
	"move":             moveAction,
	"cancel-move":      cancelMoveAction,
	"add-job":          addJobAction,
	"change-job":       changeJobAction,
	"run-job":          runJobAction,
	"pause-job":        pauseJobAction,
	"resume-job":       resumeJobAction,
	"remove-job":       removeJobAction,
	"find-backups":     findBackupsAction,
	"restore-backup":   restoreBackupAction,
	"quota":            quotaAction,
	"create-pool":      createPoolAction,
	"change-pool":      changePoolAction,
	"delete-pool":      deletePoolAction,
	"maintain":         maintainAction,
	"end-maintenance":  endMaintenanceAction,
	"add-drive":        addDriveAction,
	"replace-drive":    replaceDriveAction,
	"remove-drive":     removeDriveAction,
	"keep-drive":       keepDriveAction,
	"add-node":         addNodeAction,
	"retire":           retireAction,
	"keep-node":        keepNodeAction,
	"restart":          restartAction,
	"cancel-restart":   cancelRestartAction,
	"name-cluster":     nameClusterAction,
	"recycle-time":     recycleTimeAction,
	"set-heartbeat":    setHeartbeatAction,
	"remove-heartbeat": removeHeartbeatAction,
	"set-webhook":      setWebhookAction,
	"remove-webhook":   removeWebhookAction,
	"protect":          protectAction,
	"unprotect":        unprotectAction,
	"disable-user":     disableUserAction,
	"enable-user":      enableUserAction,
	"create-token":     createTokenAction,
	"revoke-token":     revokeTokenAction,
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
	a, ok = actionNamed(name)
	return name, a, ok
}
