package actions

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/internal/arguments"
)

// A request that loses an optional parameter still runs, and can then do more than its sender has meant. This file
// refuses the usual ways to lose one: a name in the wrong case, an empty value from an unset variable, and a form of
// the action that does not read it.

// alwaysLimiting has the parameters that restrain each action that takes them.
var alwaysLimiting = []string{"Readonly", "DryRun", "Cancel", "Encrypted"}

// limiting has the other optional parameters without which an action affects more or other objects, grants more, or
// drops a setting. Handlers that read a parameter with [params.filled] need no entry.
var limiting = map[string][]string{
	"DeleteFile":        {"ID", "Deferred"},
	"DeleteSnapshot":    {"UUID", "File"},
	"UnshareSnapshot":   {"With"},
	"Clone":             {"Private", "Image", "Size", "Bytes", "Every", "Keep", "At"},
	"ResetClone":        {"Newest"},
	"EnableImages":      {"AtActivation"},
	"BeginDraft":        {"Name", "Fresh", "Keep", "With"},
	"SaveDraft":         {"Untrimmed"},
	"CreateReservation": {"Name", "Exclusive", "Mark"},
	"DeleteReservation": {"Park"},
	"SetSchedule":       {"At"},
	"Recover":           {"Undo"},
	"RecoverGroup":      {"Undo"},
	"CommitUpdate":      {"Stage"},
	"LimitFile":         {"IOPS", "Bandwidth"},
	"LowerLimit":        {"IOPS", "Bandwidth"},
	"LimitRebuild":      {"Rebuild", "Rebalance"},
	"SetQuota":          {"Size", "Used"},
	"SetCluster":        {"RecycleTime"},
	"CreateToken":       {"Seconds"},
	"RevokeToken":       {"WithIssued"},
	"CreateJoinToken":   {"Seconds"},
	"SetBackupJob":      {"Directory", "RepositoryID", "From", "Follow", "Limit"},
	"MaintainNode":      {"End"},
	"RemoveChunkserver": {"Pool"},
	"AcceptLoss":        {"File"},

	// A script may delete or restore whatever a query returns.
	"GetFileSnapshotInfo": {"UUID", "File", "Name"},
	"GetFileSnapshotList": {"User", "UUID", "File", "Status"},
	"GetCloneTasks":       {"UUID", "File"},
	"GetCloneTaskList":    {"User", "UUID", "Source", "Destination", "Status", "Type"},
	"GetReservations":     {"UUID", "Key", "File", "Machine"},
	"GetGroups":           {"File"},
	"Children":            {"Name"},
}

// refuseEmptyLimits fails if the request names a parameter that limits the action, but gives it no value.
func (p *params) refuseEmptyLimits(a Action) {
	if a.Query && p.selectsOne(a) {
		return // the other filters cannot matter
	}

	for _, name := range slices.Concat(alwaysLimiting, limiting[a.Name]) {
		if _, takes := a.Shapes[name]; takes && p.values.Blank(name) {
			p.fail("parameter %s is empty, and the request would do more without it: give it a value, or omit it", name)
		}
	}
}

// ignorable has the only parameters that a form of their action may leave unread. Most belong to a second form, over
// which a complete first form takes precedence, as in Curve.
var ignorable = map[string][]string{
	"Clone":           {"Source", "Lazy"},
	"Recover":         {"Source", "Lazy"},
	"Flatten":         {"UUID"},
	"DeleteSnapshot":  {"UUID"},
	"HoldSnapshot":    {"UUID"},
	"ReleaseSnapshot": {"UUID"},
	"ShareSnapshot":   {"UUID"},
	"UnshareSnapshot": {"UUID"},
	"ListFile":        {"After"}, // a single entry has no pages
}

// refuseUnread fails if the request sets a parameter of the action that the handler has not read. Such a request
// mixes two forms, and would act on other data than it names.
func (p *params) refuseUnread(a Action) {
	for _, parameter := range a.Parameters {
		name := parameter.Name()
		if p.read[name] || !p.has(name) || slices.Contains(ignorable[a.Name], name) {
			continue
		}

		isOff := parameter.Type.Kind() == reflect.Bool && !p.flag(name) // the Go client sends each flag
		if !isOff {
			p.fail("parameter %s has no effect together with the other parameters of this request: see the reference of %s", name, a.Name)
		}
	}
}

// selectsOne reports whether a query names a single object.
func (p *params) selectsOne(a Action) bool {
	byName := a.Name == "GetFileSnapshotInfo" && p.has("File") && p.has("Name")
	return byName || p.has("UUID")
}

// refuseWrongCase fails if the name of a parameter differs from one of the action's only in case.
func (p *params) refuseWrongCase(a Action) {
	for _, given := range slices.Sorted(maps.Keys(p.values)) {
		spelling, _, _ := strings.Cut(given, ".") // an element of a list has its number there
		if _, known := a.Shapes[spelling]; known {
			continue
		}

		for name, shape := range a.Shapes {
			isElement := spelling != given
			if strings.EqualFold(spelling, name) && (!isElement || shape == arguments.Numbered) {
				p.fail("parameter %.64q: names are case-sensitive, so write %s", given, name)
			}
		}
	}
}
