package api

import (
	"net/http"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/apierror"
)

// headerPlainPort marks a request that has arrived at a load balancer's plain port. Its token is the balancer's,
// which knows only the client's address. The header can only take rights away, so any sender may set it.
const headerPlainPort = "Localsnap-Plain-Port"

// plainPortActions are the actions that Curve's clients need. docs/install/balancer.md lists them too.
var plainPortActions = []string{
	"CreateDir", "CreateFile", "ListFile", "Extend", "Rename", "DeleteFile", "RestoreFile",
	"CreateSnapshot", "CancelSnapshot", "DeleteSnapshot", "GetFileSnapshotInfo", "GetFileSnapshotList",
	"Clone", "Flatten", "Recover", "Children", "GetCloneRefStatus", "GetCloneTasks", "GetCloneTaskList", "CleanCloneTask",
}

// checkPlainPort rejects an action that the plain port does not open. The receiving server must call it, because a
// forwarded request lacks the mark.
func checkPlainPort(r *http.Request, action actions.Action) error {
	isMarked := len(r.Header.Values(headerPlainPort)) > 0
	if isMarked && !slices.Contains(plainPortActions, action.Name) {
		return apierror.New(client.InvalidUser, "the plain port serves only Curve's actions: send %s to the load balancer's main port, with a token", action.Name)
	}
	return nil
}
