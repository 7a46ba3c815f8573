package nodes

import (
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

// RestartTimeout is how long a rolling restart waits for a node to return, or for the next one to
// become dispensable. A resync, and the start of a store, may take longer.
const RestartTimeout = 5 * time.Minute

func (v *View) startRestart(job inventory.Job) ([]Step, error) {
	switch {
	case job.Cancel && v.restart.Running():
		return v.stopRestart("an administrator canceled it"), nil
	case job.Cancel && v.restart.Failure != "": // so that doctor no longer reports it
		return v.advance(fsm.Restart{}), nil
	case job.Cancel, v.restart.Running():
		return nil, nil
	}
	r := fsm.Restart{AllowPause: job.AllowPause}
	for _, n := range v.nodes {
		if !n.Reports || n.Retired() {
			continue
		}
		switch {
		case !n.up:
			return nil, refuse("node %s does not respond: first start or retire it", n.Name)
		case n.Manager == "":
			return nil, refuse("no service manager would start node %s again: run it as localsnap-node.service, or set LOCALSNAP_MANAGER if another manager restarts it", n.Name)
		}
		if err := v.checkDowntime(n); err != nil && !job.AllowPause {
			return nil, err
		}
		r.Pending = append(r.Pending, n.Name)
	}
	if len(r.Pending) == 0 {
		return nil, refuse("no node can be told to restart: restart the services of one machine at a time with systemctl restart, and run localsnap copyset list --wait in between")
	}
	return v.advance(r), nil
}

// advance returns the step that makes r the state of the restart.
func (v *View) advance(r fsm.Restart) []Step {
	r.Step, r.Since = v.restart.Step+1, v.clock
	return commit(r)
}

func (v *View) stopRestart(why string) []Step {
	r := v.restart
	r.Failure = why
	return v.advance(r)
}

// checkRestart returns an error unless a node may restart now.
func (v *View) checkRestart(n *node) error {
	switch {
	case n.report == nil:
		return refuse("node %s does not report", n.Name)
	case n.Manager == "":
		return refuse("no service manager would start node %s again", n.Name)
	case v.restart.AllowPause:
		return nil
	}
	return v.checkDowntime(n)
}

// restartStep returns the next step of the rolling restart, if there is one, and what it waits for.
func (v *View) restartStep() (steps []Step, waiting string) {
	r := v.restart
	if !r.Running() {
		return nil, ""
	}
	if r.Current == "" {
		steps, waiting = v.restartNext()
		if steps == nil {
			return v.stopIfLate(waiting), waiting
		}
		return steps, waiting
	}
	n := v.node(r.Current)
	if n == nil || n.Retired() {
		return v.restarted(), ""
	}
	if missing := v.awaitsReturn(n); missing != "" {
		return v.stopIfLate(missing), missing
	}
	// A resync has no timeout, because its duration depends on the data.
	if stale := v.awaitsResync(n); stale != "" {
		return nil, stale
	}
	return v.restarted(), ""
}

// stopIfLate stops a rolling restart that has waited for longer than RestartTimeout.
func (v *View) stopIfLate(waiting string) []Step {
	if v.clock <= v.restart.Since+uint64(RestartTimeout.Microseconds()) {
		return nil
	}
	return v.stopRestart(fmt.Sprintf("after %v, %s", RestartTimeout, waiting))
}

// restartNext picks the next node. The leader's is the last, so that the leadership moves only once.
func (v *View) restartNext() (steps []Step, waiting string) {
	r := v.restart
	i := slices.IndexFunc(r.Pending, func(name string) bool { return v.node(name) == nil || !v.node(name).leads() })
	r.Current = r.Pending[max(i, 0)]
	n := v.node(r.Current)
	if n == nil || n.Retired() {
		return v.advance(r), ""
	}
	if err := v.checkRestart(n); err != nil {
		return nil, err.Error()
	}
	r.Process = n.report.Process
	r.Chunkservers = slices.DeleteFunc(n.chunkserverIDs(), func(id chunk.ChunkserverID) bool { return !v.chunkservers[id].present })
	return v.advance(r), ""
}

// restarted returns the step after the current node is back.
func (v *View) restarted() []Step {
	r := v.restart
	pending := slices.DeleteFunc(slices.Clone(r.Pending), func(name string) bool { return name == r.Current })
	return v.advance(fsm.Restart{AllowPause: r.AllowPause, Done: append(slices.Clone(r.Done), r.Current), Pending: pending})
}

// awaitsReturn returns what a node lacks of the roles that it ran before its restart, if anything.
func (v *View) awaitsReturn(n *node) string {
	switch {
	case n.report == nil:
		return fmt.Sprintf("node %s has not returned", n.Name)
	case n.report.Process == v.restart.Process:
		if err := v.checkRestart(n); err != nil {
			return err.Error()
		}
		return fmt.Sprintf("node %s has not stopped", n.Name)
	case n.server != nil && !n.server.Healthy:
		return fmt.Sprintf("the metadata server of %s has not returned", n.Name)
	case n.server != nil && n.server.CatchingUp:
		return fmt.Sprintf("the metadata server of %s is catching up", n.Name)
	}
	for _, d := range v.awaitedDrives() {
		if state := d.state(); !d.cs.present && state != inventory.Starting {
			return fmt.Sprintf("drive %s has not returned", d.name())
		}
	}
	return ""
}

// awaitedDrives returns the drives that the current node must serve again.
func (v *View) awaitedDrives() (drives []*drive) {
	for _, id := range v.restart.Chunkservers {
		if cs := v.chunkservers[id]; cs != nil && cs.replicas > 0 {
			drives = append(drives, cs.drive)
		}
	}
	return drives
}

// awaitsResync returns which replicas of a node are not current, if any.
func (v *View) awaitsResync(n *node) string {
	stale := 0
	for _, config := range v.copysets {
		for _, m := range config.Members {
			stale += count(slices.Contains(v.restart.Chunkservers, m.Chunkserver) && !v.current(config, m))
		}
	}
	if stale > 0 {
		return fmt.Sprintf("%s on %s %s resyncing", english.Plural(stale, "replica", ""), n.Name, english.PluralWord(stale, "is", "are"))
	}
	return ""
}
