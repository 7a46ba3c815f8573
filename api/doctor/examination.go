package doctor

import (
	"cmp"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// An examination is one run of the checks.
type examination struct {
	*Evidence
	index
	history

	check   string // the one that is running
	entries []*entry
	byKey   map[string]*entry
	causes  map[string]string // the keys of findings that absorb later ones, by the keys of those

	misleadingClock string // the key of a finding that Now may be wrong, or ""
	clockRejects    bool   // a wrong clock, of this machine or of a server, has made the queries fail
}

func examine(evidence *Evidence) *examination {
	return &examination{
		Evidence: evidence, index: newIndex(evidence), history: newHistory(evidence.Watch),
		byKey: make(map[string]*entry), causes: make(map[string]string),
	}
}

// An entry is a subject whose check is still free to qualify it.
type entry struct {
	Subject
	patience time.Duration // for which the finding is quiet
	early    *Finding      // has the severity and the text for that time, if they differ
}

// add records a finding. Title defaults to What.
func (e *examination) add(f Finding) *entry {
	f.Check, f.Title = e.check, cmp.Or(f.Title, f.What)
	added := &entry{Subject: Subject{Finding: f}}
	e.entries = append(e.entries, added)
	e.byKey[f.Key] = added
	return added.absorbedBy(e.causes[f.Key])
}

// explain declares cause as the reason for findings that later checks add.
func (e *examination) explain(cause string, effects ...string) {
	for _, effect := range effects {
		e.causes[effect] = cause
	}
}

// sound records that a subject has no fault. title announces the end of one that was reported.
func (e *examination) sound(key, title string) *entry {
	added := e.add(Finding{Key: key, Title: title})
	added.Status = Sound
	return added
}

// unknown records that the evidence does not tell whether a subject has a fault.
func (e *examination) unknown(key string) { e.add(Finding{Key: key}).Status = Unknown }

// absorbedBy hides the finding, unless cause is empty. cause is the key of another finding.
func (n *entry) absorbedBy(cause string) *entry {
	if cause != "" {
		n.Status, n.Reason = Absorbed, cause
	}
	return n
}

// quiet keeps the finding from sending a message, unless reason is empty.
func (n *entry) quiet(reason string) *entry {
	if reason != "" && n.Status == Reported {
		n.Status, n.Reason = Quiet, reason
	}
	return n
}

// quietFor keeps the finding from sending a message until it has lasted for some time.
func (n *entry) quietFor(patience time.Duration) *entry {
	n.patience = patience
	return n
}

// waitFor is quietFor, but the finding meanwhile has another text, and advises only to wait.
func (n *entry) waitFor(patience time.Duration, what, why string) *entry {
	n.early = &Finding{Severity: n.Severity, What: what, Why: why, Actions: steps(checkAgain)}
	return n.quietFor(patience)
}

// noteFor is quietFor, but the finding meanwhile is a note, and advises only to wait.
func (n *entry) noteFor(patience time.Duration) *entry {
	n.early = &Finding{Severity: Note, What: n.What, Table: n.Table, Why: n.Why, Actions: steps(checkAgain)}
	return n.quietFor(patience)
}

func (n *entry) logged() *entry {
	n.Status = Logged
	return n.immediately()
}

func (n *entry) immediately() *entry {
	n.Immediate = true
	return n
}

// firm is how long a finding must have lasted before it advises to give up data.
const firm = time.Minute

var checkAgain = wait("wait a minute, and check again", "localsnap doctor")

// finish applies the rules that depend on the age of a finding, and writes its steps as text.
func (e *examination) finish(n *entry) {
	if n.Status == Sound || n.Status == Unknown {
		return
	}
	age := e.age(n.Subject)
	if age < n.patience {
		n.quiet("it may end by itself")
		if n.early != nil {
			n.Severity = n.early.Severity
			n.What, n.Table, n.Why, n.Actions = n.early.What, n.early.Table, n.early.Why, n.early.Actions
		}
	}
	givesUp := func(a Action) bool { return a.GivesUp }
	if age < firm && slices.ContainsFunc(n.Actions, givesUp) {
		n.Actions = append(slices.DeleteFunc(slices.Clone(n.Actions), givesUp), checkAgain)
	}
	n.Actions = distinct(n.Actions)
	n.Do = inWords(n.Actions)
}

// shown returns key if it has a problem or warning that is shown, or else the key of the finding that
// absorbs it, or else "".
func (e *examination) shown(key string) string {
	switch n := e.byKey[key]; {
	case n == nil, n.Status == Sound, n.Status == Unknown:
		return ""
	case n.Status == Absorbed:
		return n.Reason
	case n.Severity == Note:
		return ""
	}
	return key
}

// outage returns the key of the finding that says why a chunkserver is down, for the first one that
// satisfies which and has such a finding.
func (e *examination) outage(which func(client.Chunkserver) bool) string {
	for _, c := range e.away(which) {
		if cause := e.shown(e.downKey(c)); cause != "" {
			return cause
		}
	}
	return ""
}

// judgeConnected calls judge for each chunkserver that is connected. The others report nothing, so their
// findings of that kind are neither confirmed nor resolved.
func (e *examination) judgeConnected(kind string, judge func(key string, c client.Chunkserver)) {
	for _, c := range e.Fleet.Chunkservers {
		if c.Connected {
			judge(keyOf(kind, c), c)
		} else {
			e.unknown(keyOf(kind, c))
		}
	}
}
