package doctor

import (
	"crypto/sha256"
	"fmt"
	"unicode/utf8"

	"github.com/localsnap/localsnap/api/client"
)

// Severity is the urgency of a finding.
type Severity string

// Severities, most urgent first.
const (
	Problem Severity = "problem" // something does not work, or will not survive the next failure
	Warning Severity = "warning" // something will become a problem
	Note    Severity = "note"    // informational
)

// Finding is one diagnosis. What states the fault and Why its effect.
type Finding struct {
	Severity  Severity
	What, Why string
	Do        string // Actions as one line of text
	Actions   []Action

	Check string // the check that found it
	Key   string // its subject, which has at most one finding at a time
	Title string // the kind of the fault: What without the figures that change while it lasts

	Table *Table `json:"-"` // nil unless What contains a list of figures
}

// A Table presents the What of a finding with its list of figures in columns.
type Table struct {
	Lead    string // What without the list
	Columns []string
	Rows    [][]string
}

// maxTableRows bounds a table, whose list can grow with the cluster.
const maxTableRows = 20

// add appends a row. The rows beyond maxTableRows become one ellipsis.
func (t *Table) add(cells ...string) {
	switch {
	case len(t.Rows) < maxTableRows:
		t.Rows = append(t.Rows, cells)
	case len(t.Rows) == maxTableRows:
		t.Rows = append(t.Rows, []string{"..."})
	}
}

// Steps returns the actions as text, one for each line.
func (f Finding) Steps() (lines []string) {
	var in Case
	for _, a := range f.Actions {
		prefix := ""
		switch {
		case a.If != in && a.If != "":
			prefix = a.If.text() + ": "
		case a.Or:
			prefix = "or "
		case a.If != "":
			prefix = "then "
		}
		in = a.If
		lines = append(lines, prefix+a.String())
	}
	return lines
}

// A Subject is the state of one key.
type Subject struct {
	Finding
	Status Status

	Reason    string // why a Quiet finding sends no message, or the key of the finding that absorbs this one
	Immediate bool   // one look suffices to record it, because it cannot be a brief outage

	stage stage
}

// Status says whether a subject has a finding, and how the operator learns of it.
type Status int

// The statuses. The event log changes nothing for a subject that is Quiet, Absorbed or Unknown.
const (
	Reported Status = iota // a problem or warning sends a message; a note ends an earlier one
	Logged                 // it is recorded as a note, whatever its severity
	Quiet                  // it is only shown, because it is planned or may end by itself
	Absorbed               // it is not shown, because another finding names its cause
	Unknown                // the evidence does not tell
	Sound                  // there is no fault; Title announces the end of one
)

// key returns the key of a finding about a subject, which is empty for the whole cluster.
func key(kind, subject string) string { return kind + ":" + abridge(subject) }

// maxName is the number of characters of a name that a key or a title shows. The event log cuts texts
// that are much longer, and a finding would then no longer match its own event.
const maxName = 120

// abridge returns a long name's beginning and a hash of all of it, and a short name unchanged.
func abridge(name string) string {
	if utf8.RuneCountInString(name) <= maxName {
		return name
	}
	sum := sha256.Sum256([]byte(name))
	return fmt.Sprintf("%.*s...%x", maxName, name, sum[:8])
}

// keyOf returns the key of a finding about a chunkserver.
func keyOf(kind string, c client.Chunkserver) string { return key(kind, fmt.Sprint(c.ID)) }

// These keys are in the event logs of format 7, with the titles of their findings. Changing either would
// repeat an event after an upgrade. Only one of these may absorb another, unless it is about blocked I/O.
const (
	rebuildKey  = "rebuild"
	backupsKey  = "backups"
	doubtfulKey = "doubtful backups"
	webhookKey  = "webhook"
)

func nodeKey(n client.Node) string              { return "node " + n.Name }
func maintenanceKey(n client.Node) string       { return nodeKey(n) + " maintenance" }
func driveKey(d client.Drive) string            { return "drive " + d.Name }
func serverKey(s client.Server) string          { return "server " + s.ID }
func poolKey(p client.Pool) string              { return "pool " + p.Name }
func poolSpaceKey(p client.Pool) string         { return poolKey(p) + " space" }
func corruptionKey(c client.Chunkserver) string { return fmt.Sprint("corruption ", c.ID) }
func certificateKey(holder string) string       { return "the certificate of " + holder }
func jobKey(j client.BackupJob) string          { return "backup job " + j.Name }
func pauseKey(j client.BackupJob) string        { return jobKey(j) + " pause" }
