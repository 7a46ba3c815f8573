package doctor

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
)

// A server whose directory is damaged, or disagrees with the other servers, stops and waits for the operator.
// How it is replaced depends on what is left:
//
//   - With a leader, the server is removed, and joins again with an empty directory.
//   - If another server is merely down, that one must start first.
//   - If the intact servers are a minority, the cluster is restored from one of them.
//   - Without an intact server, the cluster is restored from the newest of the damaged directories and the backups.
//
// No step deletes a file. A server whose disk only stalls returns by itself, so its first step is to wait.

const lostServersPage = "docs/protect/lost-metadata-servers.md"

// damageState continues the name of a damaged server.
func damageState(d *client.ServerDamage) string {
	if isBug(d) {
		return bugState(d)
	}
	if d.File == "" {
		return "has stopped, because its metadata in " + quote.Word(d.Dir) + " differs from that of the other servers"
	}
	if d.Stalled {
		return "has stopped, because the disk of " + quote.Word(d.File) + " does not respond"
	}
	return "is damaged, and cannot use " + quote.Word(d.File)
}

func damageSummary(d *client.ServerDamage) string {
	return serverName(client.Server{ID: d.Server, Address: d.Address}) + " " + damageState(d)
}

func damageError(d *client.ServerDamage) string {
	return fmt.Sprintf("Server %s reports: %s.", d.Server, d.Fault)
}

func damageTitle(d *client.ServerDamage) string {
	server := serverKey(client.Server{ID: d.Server})
	if d.Stalled {
		return "the disk of " + server + " stalls"
	}
	if isBug(d) {
		return server + " cannot apply a log entry"
	}
	return server + " is damaged"
}

// awaitStalls returns the steps for some stopped servers. If one's disk stalls, the operator must wait for it
// first, and takes the other steps only if that disk is lost.
func awaitStalls(actions []Action, stopped ...*client.ServerDamage) []Action {
	if !slices.ContainsFunc(stopped, func(d *client.ServerDamage) bool { return d.Stalled }) {
		return actions
	}

	for i, a := range actions {
		if a.If == Replaced {
			actions[i] = a.in(Lost)
		}
	}
	first := wait("wait first: a server returns by itself when its disk responds, and loses nothing; continue only if the disk will not return", "")
	return append(steps(first), actions...)
}

// damageOf returns the damage of a server: the one that another server has reported, or else the one that this machine knows.
func (e *examination) damageOf(id, address string, reported *client.ServerDamage) *client.ServerDamage {
	for _, local := range e.Damaged {
		if local.Server == id && local.Address == address {
			return cmp.Or(reported, &local)
		}
	}
	return reported
}

// damagedServer returns the finding for a damaged server of a cluster that has a leader.
func (e *examination) damagedServer(d *client.ServerDamage, at install) Finding {
	var others []string
	for _, s := range e.Servers.Servers {
		if s.Connected {
			others = append(others, s.Address)
		}
	}

	var removal []Action
	if !e.isFormerMember(d.Server) {
		removal = steps(removeServer(d.Server))
	}
	inspection := steps(at.inspectDamage(d))
	if isBug(d) && removal == nil { // a restore has dropped it, so no version would bring it back
		inspection = nil
	}

	replacement := slices.Concat(steps(at.pause()), removal, steps(e.setAside(at, d.Dir)), at.rejoin(others))
	if at.manager == systemd && removal == nil && e.Servers.Restored {
		replacement = steps(at.run("", nodeRejoin))
	}
	if at.manager == kubernetes { // a pod cannot be stopped, but its server does not start on an emptied directory
		replacement = append(removal, at.hand("move the subdirectory server out of the data directory"), at.restart())
	}
	return Finding{
		Key: serverKey(client.Server{ID: d.Server}), Severity: Problem, Title: damageTitle(d), What: damageSummary(d),
		Why:     damageError(d) + " The other servers continue, and data drives are not affected. " + MayFail(e.Servers.MayFail),
		Actions: awaitStalls(append(inspection, allIn(Replaced, replacement)...), d),
	}
}

// damagedQuorum returns the texts and steps for a cluster that has no leader, if damaged servers are among the causes.
func (e *examination) damagedQuorum(q client.QuorumReply) (f Finding, found bool) {
	var damaged []*client.ServerDamage
	var causes, faults []string
	var start []Action
	for _, s := range q.Unreachable {
		at := serverInstall(q, s.ID, s.Address)
		d := e.damageOf(s.ID, s.Address, s.Damage)
		if d == nil {
			causes = append(causes, fmt.Sprintf("server %s has not reached %s (%s) since %s", q.Server, s.ID, machine(s.Address), e.ago(s.Silent)))
			start = append(start, at.start()...)
			continue
		}
		damaged, causes, faults = append(damaged, d), append(causes, damageSummary(d)), append(faults, damageError(d))
		f.Actions = append(f.Actions, at.inspectDamage(d))
	}
	if len(damaged) == 0 || !q.Isolated {
		return f, false
	}

	f.What = noLeader + ": " + strings.Join(causes, "; ")
	f.Why = strings.Join(faults, " ") + " Without a leader, no volume can be created, opened or deleted, and no server can be removed."
	if slices.ContainsFunc(damaged, isBug) {
		f.Actions = slices.Concat(steps(installFix), start, steps(notAllStopped))
		return f, true
	}
	if len(start) > 0 {
		f.Actions = slices.Concat(start, awaitStalls(f.Actions, damaged...), steps(wait("keep the damaged directory, and check again when the other servers run", "localsnap doctor")), restoreLostQuorum(q, damaged...))
		return f, true
	}
	f.Why += fmt.Sprintf(" A restore continues from the metadata of server %s.", q.Server)
	if len(damaged) > 1 { // of two servers, each has every acknowledged change
		f.Why += " That may lack the last changes."
	}
	f.Actions = append(f.Actions, allIn(Replaced, e.restoreFromSurvivor(q, damaged))...)
	f.Actions = awaitStalls(f.Actions, damaged...)
	return f, true
}

// restoreFromSurvivor returns the steps that restore the cluster from the server that has sent q. The damaged
// servers stop first, because they could recover and form a second cluster.
func (e *examination) restoreFromSurvivor(q client.QuorumReply, damaged []*client.ServerDamage) []Action {
	survivor := serverInstall(q, q.Server, q.Address)
	if survivor.manager == systemd {
		return restoreNode(q, damaged)
	}
	onlySurvivor := q.Reached == 1
	if survivor.manager == kubernetes || !onlySurvivor {
		return steps(hand("follow " + lostServersPage))
	}

	var stop, rejoin []Action
	for _, d := range damaged {
		at := serverInstall(q, d.Server, d.Address)
		stop = append(stop, at.pause())
		rejoin = slices.Concat(rejoin, steps(e.setAside(at, d.Dir)), at.rejoin([]string{q.Address}))
	}
	command := restoreCommand(client.Server{ID: q.Server, Address: q.Address}, q.Dir, e.asideDir(q.Dir))
	restore := steps(survivor.pause(), e.setAside(survivor, q.Dir), survivor.run("", command))
	return slices.Concat(stop, restore, survivor.startRestored(q.Dir), rejoin, steps(afterRestore))
}

var afterRestore = hand(`check the restore, and then accept it with localsnap cluster accept-access; see "After the restore" in ` + lostServersPage)

// restoreCommand returns the command that makes s, whose directory is dir, the only server. from has the metadata.
func restoreCommand(s client.Server, dir, from string) string {
	return fmt.Sprintf("localsnap cluster restore %s --id %s --server %s --data %s",
		quote.Argument(from), quote.Argument(s.ID), quote.Argument(s.ID+"="+s.Address), quote.Argument(dir))
}

// startRestored returns the steps that start a server whose directory root has restored.
func (i install) startRestored(dir string) []Action {
	chown := fmt.Sprintf("chown -R --reference=%s %s", quote.Argument(dir), quote.Argument(dir+"/"))
	return steps(i.run("", chown), i.start()[0])
}

// isFormerMember reports whether the leader has listed the members, and a server is not among them.
func (e *examination) isFormerMember(id string) bool {
	listed := slices.ContainsFunc(e.Servers.Servers, func(s client.Server) bool { return s.ID == id })
	return len(e.Servers.Servers) > 0 && !listed
}

// checkFormerMembers reports the damaged servers that only their nodes know of. A restore drops all other members,
// so without these findings the cluster would look healthy with a single server.
func checkFormerMembers(e *examination) {
	for _, n := range e.Nodes.Nodes {
		d := n.ServerDamage
		damaged := d != nil && !d.Stalled
		leaving := n.State == client.NodeRetiring || n.State == client.NodeRetired
		if !damaged || leaving || !e.isFormerMember(d.Server) {
			continue
		}

		at := installOf(n)
		at.role, at.ids = "server", []string{d.Server}
		e.add(e.damagedServer(d, at))
	}
}

// checkLocalDamage reports the damaged servers of this machine that the findings about the cluster have not named.
func checkLocalDamage(e *examination) {
	for _, d := range e.Damaged {
		named := func(n *entry) bool { return strings.Contains(n.What, damageSummary(&d)) }
		listed := func(s client.Server) bool { return s.ID == d.Server }
		at := e.here("server")
		at.ids = []string{d.Server}
		switch {
		case slices.ContainsFunc(e.entries, named), slices.ContainsFunc(e.Servers.Servers, listed):
		case e.Refusal == nil: // it has been removed, but still has its directory
			e.add(e.damagedServer(&d, at))
		case isBug(&d):
			e.add(e.stoppedByBug(&d, at))
		default:
			e.add(e.damagedAlone(&d, at))
		}
	}
}

// damagedAlone returns the finding for a damaged server about which no other server has reported. The list of
// members is in the damaged directory, so only the operator knows whether there are others.
func (e *examination) damagedAlone(d *client.ServerDamage, at install) Finding {
	s := client.Server{ID: d.Server, Address: d.Address}
	f := Finding{
		Key: serverKey(s), Severity: Problem, Title: damageTitle(d), What: damageSummary(d),
		Why:     damageError(d) + " Data drives are not affected.",
		Actions: steps(at.inspectDamage(d), hand("if the cluster has other servers, start them, and check again with their addresses in --servers")),
	}
	f.Actions = awaitStalls(f.Actions, d)
	if slices.ContainsFunc(e.Asked, func(other Asked) bool { return other.Err == nil || other.Refused }) {
		return f
	}

	f.Why += " A restore loses the changes to the metadata that its source lacks." +
		" A damaged directory usually has more of them than a backup. Until you accept the restore, you can restore another source instead."
	f.Actions = append(f.Actions, allIn(Alone, e.restoreFromNewest(at, s, d.Dir))...)
	return f
}

// restoreFromNewest returns the steps that compare the damaged directory of s with the other sources, and then
// restore the cluster from that directory or from a backup.
func (e *examination) restoreFromNewest(at install, s client.Server, dir string) []Action {
	dryRun := func(source string) string {
		return fmt.Sprintf("localsnap cluster restore %s --dry-run", quote.Argument(source))
	}
	compare := steps(
		at.pause(),
		hand("stop all other metadata servers"),
		at.run("first compare the directories of all servers, with this command on each of their machines", dryRun(dir)),
		hand(`if there is a metadata backup, fetch the newest as the file BACKUP; see "Only a backup is left" in `+lostServersPage),
		at.run("compare that backup too", dryRun("BACKUP")),
		hand(`if another server's directory has the highest log entry, continue on its machine; see "All servers are damaged" in `+lostServersPage),
	)

	const ifDirectory, ifBackup = "if this directory has the highest log entry", "if the backup has a higher one, or no directory has intact metadata"
	if at.manager == systemd {
		return append(compare, at.run(ifDirectory, "localsnap node restore --salvage"), at.run(ifBackup, "localsnap node restore BACKUP").or(), nextSteps)
	}

	salvage := at.run(ifDirectory, restoreCommand(s, dir, e.asideDir(dir))+" --salvage")
	fromBackup := at.run(ifBackup, restoreCommand(s, dir, "BACKUP"))
	restore := steps(e.setAside(at, dir), salvage, fromBackup.or())
	return slices.Concat(compare, restore, at.startRestored(dir), steps(afterRestore))
}

// inspectDamage returns the step that precedes the replacement of a server.
func (i install) inspectDamage(d *client.ServerDamage) Action {
	if isBug(d) {
		return installFix
	}
	if d.File == "" {
		return hand(`choose whose metadata to keep; see "A server disagrees with the others" in ` + lostServersPage)
	}
	return i.run("if the kernel reports I/O errors, first repair or replace the disk", "dmesg")
}

// asideDir returns where setAside keeps the files of dir. A server's directory may be a mount point, and a damaged
// file cannot be copied, so the files must stay inside it. A directory with only lost+found counts as empty.
func (e *examination) asideDir(dir string) string {
	return path.Join(dir, "lost+found", e.Now.UTC().Format("20060102-150405"))
}

// setAside returns the step that empties a server's directory.
func (e *examination) setAside(at install, dir string) Action {
	aside := quote.Argument(e.asideDir(dir))
	return at.run("set its files aside", fmt.Sprintf("mkdir -p %s && find %s -mindepth 1 -maxdepth 1 -not -name lost+found -exec mv -t %s {} +", aside, quote.Argument(dir+"/"), aside))
}

// pause returns the step that stops the process until a later step starts it.
func (i install) pause() Action {
	if i.manager == byHand {
		return i.stop()
	}
	return i.step(Stop, "", "systemctl stop "+i.unit())
}

// sedText escapes the replacement of sed's command s.
var sedText = strings.NewReplacer(`\`, `\\`, `/`, `\/`, `&`, `\&`, "\n", `\n`)

// rejoin returns the steps that start a server with an empty directory. It must join the servers at the given
// addresses, and not create a cluster.
func (i install) rejoin(addresses []string) []Action {
	others := strings.Join(addresses, ",")
	switch i.manager {
	case byHand:
		hint := "start its node process without --bootstrap, and with --servers " + quote.Argument(others)
		if i.mayBeSeparate {
			hint += "; a separate server takes that list as --join"
		}
		return steps(i.step(Start, hint, ""))
	case separate:
		script := "/^[^#]/s/--id/--join=" + sedText.Replace(others) + " &/"
		return steps(i.run("add --join to its flags", "sed -i "+quote.Argument(script)+" /etc/localsnap/server.conf"), i.start()[0])
	}
	return i.start()[:1]
}

// allIn makes each of the actions conditional on c.
func allIn(c Case, actions []Action) (conditional []Action) {
	for _, a := range actions {
		conditional = append(conditional, a.in(c))
	}
	return conditional
}
