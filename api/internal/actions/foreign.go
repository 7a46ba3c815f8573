package actions

import (
	"maps"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/internal/arguments"
)

// Curve's service ignores unknown parameters and the body, and its clients may rely on that. But a change that loses
// a parameter such as Encrypt or DryRun does more than its sender has asked for. So the Curve form has three rules:
//
//   - A query ignores each unknown name.
//   - A change of Curve's two documents ignores each unknown name, except our own words.
//   - Any other change refuses each unknown name and a body, because no client of Curve sends it.

// curveChanges are the actions of Curve's documents that are no queries.
var curveChanges = []string{"CreateFile", "DeleteFile", "CreateSnapshot", "DeleteSnapshot", "CancelSnapshot", "Clone", "Flatten", "Recover", "CleanCloneTask"}

// ownWords are names that our flags, parameters and replies use for a guard or a setting. The API's reference lists
// them. Adding one breaks each client that sends it, so the list is fixed.
var ownWords = []string{
	"At", "Bandwidth", "Burst", "Bytes", "Deferred", "Disposable", "DryRun", "Encrypt", "Encrypted", "Encryption", "Every", "Exact",
	"Expire", "Expires", "ExpiresAt", "ExpiresIn", "Expiry", "FileLength", "Flatten", "Group", "ID", "Image", "Images", "IOPS", "Keep", "KeyFile",
	"Label", "LocalWrites", "MaxSize", "Newest", "Owner", "Permanent", "Pool", "Private", "Protect", "Protected", "Readonly",
	"Schedule", "Seconds", "Snapshot", "Undo",
}

// IsStrict reports whether the action refuses a body and each unknown parameter in the Curve form.
func (a Action) IsStrict() bool { return !a.Query && !slices.Contains(curveChanges, a.Name) }

// refuseForeign fails if a change in the Curve form has a parameter that the action does not take, and may not ignore.
func (p *params) refuseForeign(a Action) {
	if a.Query {
		return
	}

	for _, given := range slices.Sorted(maps.Keys(p.values)) {
		isEmptyPair := given == "" && !p.has(given)
		if isEmptyPair || a.takes(given) {
			continue
		}
		if a.IsStrict() || a.resemblesOurs(given) {
			p.fail("%v", arguments.UnknownName(given, a.Shapes))
			return
		}
	}
}

// takes reports whether the action has a parameter with this name in the Curve form. It accepts any suffix after the
// name of a list and a dot, which [params.list] checks.
func (a Action) takes(given string) bool {
	name, _, isElement := strings.Cut(given, ".")
	shape, known := a.Shapes[name]
	if isElement {
		return shape == arguments.Numbered
	}
	return known || name == "Action" || name == "Version"
}

// resemblesOurs reports whether a name is one of ownWords or of the action's parameters, whatever its case, hyphens and underscores.
func (a Action) resemblesOurs(given string) bool {
	letters := wordSeparators.Replace(given)
	matches := func(word string) bool { return strings.EqualFold(word, letters) }
	return slices.ContainsFunc(ownWords, matches) || slices.ContainsFunc(slices.Collect(maps.Keys(a.Shapes)), matches)
}

var wordSeparators = strings.NewReplacer("-", "", "_", "")
