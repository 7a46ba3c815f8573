// Package doctor has the only rules of a cluster's health. Each [Finding] states a fault, its effect and
// the steps that end it.
//
// The package does no I/O and has no memory. The caller collects the [Evidence], so the command line, the
// web UI and the leader's event log report the same findings, and a simulator can execute their steps.
// [Judge] returns the findings. [Assess] also tells the leader which of them deserve a message, and
// what to observe over time.
package doctor

import (
	"cmp"
	"slices"
	"strings"
)

// A check judges one aspect of the evidence.
type check struct {
	name string // a label of the metric, so it never changes
	run  func(*examination)
}

// checks are in the order of cause and effect, because a check can refer to earlier findings.
var checks = []check{
	{"clocks", checkClocks},
	{"dialed-addresses", checkDialed},
	{"leader", checkLeader},
	{"certificates", checkCertificates},
	{"addresses", checkAddresses},
	{"paths", checkPaths},
	{"links", checkLinks},
	{"server-links", checkServerLinks},
	{"reports", checkReports},
	{"system-disks", checkSystemDisks},
	{"nodes", checkNodes},
	{"journals", checkJournals},
	{"drives", checkDrives},
	{"servers", checkServers},
	{"cluster-address", checkClusterAddress},
	{"deleted-files", checkDeletedFiles},
	{"versions", checkVersions},
	{"empty-restore", checkDataLoss},
	{"chunkservers", checkChunkservers},
	{"stalled-drives", checkStalledDrives},
	{"drive-health", checkDriveHealth},
	{"journal-health", checkJournalHealth},
	{"block-sizes", checkBlockSizes},
	{"mixed-classes", checkMixedClasses},
	{"slow-drives", checkSlowDrives},
	{"slow-reads", checkSlowReads},
	{"network", checkNetwork},
	{"pools", checkPools},
	{"pool-space", checkPoolSpace},
	{"pool-forecast", checkForecasts},
	{"drive-space", checkSpace},
	{"stranded", checkStranded},
	{"rolled-back", checkRolledBack},
	{"copysets", checkCopysets},
	{"vetoes", checkVetoes},
	{"rebuild", checkRebuild},
	{"churn", checkChurn},
	{"pool-redundancy", checkRedundancy},
	{"placement", checkPlacement},
	{"shared-journal", checkSharedJournals},
	{"journal-recovery", checkJournalRecovery},
	{"provisioning", checkProvisioning},
	{"lost-writes", checkLostWrites},
	{"lost-data", checkLostData},
	{"last-copies", checkLastCopies},
	{"corruption", checkDamage},
	{"comparisons", checkComparisons},
	{"pool-settings", checkPoolSettings},
	{"narrow-classes", checkNarrowClasses},
	{"conversion", checkConversion},
	{"node-jobs", checkNodeJobs},
	{"moves", checkMoves},
	{"volume-jobs", checkVolumeJobs},
	{"duties", checkDuties},
	{"unfenced", checkUnfenced},
	{"restored", checkRestored},
	{"volume-moves", checkVolumeMoves},
	{"copies", checkCopies},
	{"disks", checkDisks},
	{"removed-address", checkRemovedAddress},
	{"pairs", checkPairs},
	{"local-roles", checkRoles},
	{"local-ca", checkCA},
	{"local-settings", checkSettings},
	{"secrets", checkSecrets},
	{"tokens", checkTokens},
	{"restored access", checkAcceptance},
	{"stream-limits", checkStreamLimits},
	{"schedules", checkSchedules},
	{"overdue-clones", checkOverdueClones},
	{"doubtful-images", checkImages},
	{"crowded-images", checkCrowdedImages},
	{"plain-text", checkPlainText},
	{"quotas", checkQuotas},
	{"user-purges", checkUserPurges},
	{"backup-jobs", checkBackupJobs},
	{"metadata-limit", checkMetadataLimit},
	{"metadata-memory", checkMetadataMemory},
	{"backup-runs", checkBackupRuns},
	{"backups", checkBackups},
	{"doubtful-backups", checkDoubtfulBackups},
	{"notifications", checkNotifications},
	{"trash", checkTrash},
}

// Checks returns the values of [Finding.Check].
func Checks() (names []string) {
	for _, c := range checks {
		names = append(names, c.name)
	}
	return names
}

// ConcernsPools reports whether the finding is about the availability, redundancy or space of pools.
func (f Finding) ConcernsPools() bool {
	return strings.HasPrefix(f.Check, "pool") ||
		slices.Contains([]string{"links", "reports", "nodes", "journals", "drives", "drive-space", "stranded", "rolled-back", "copysets", "placement", "narrow-classes"}, f.Check)
}

// Judge returns the findings for e, most severe first.
func Judge(e *Evidence) []Finding { return Assess(e).Findings() }

// A Verdict is the result of all checks.
type Verdict struct {
	// Subjects has one entry for each key. A subject that is absent is sound, or no longer exists.
	Subjects []Subject

	// Observed has the values whose age the checks need, by name. The leader reports in [Evidence.Watch]
	// how long each has been the same.
	Observed map[string]string
}

// Assess runs all checks.
func Assess(evidence *Evidence) Verdict {
	e := examine(evidence)
	for _, c := range checks {
		e.check = c.name
		first := len(e.entries)
		c.run(e)
		for _, added := range e.entries[first:] {
			e.finish(added)
		}
	}
	v := Verdict{Observed: e.observed}
	for _, entry := range e.entries {
		v.Subjects = append(v.Subjects, entry.Subject)
	}
	return v
}

// Findings returns the findings to show, most severe first. After a restore, their steps are in the order in which they work.
func (v Verdict) Findings() []Finding {
	order := []Severity{Problem, Warning, Note}
	subjects := slices.SortedStableFunc(slices.Values(v.Subjects), func(a, b Subject) int {
		return cmp.Or(slices.Index(order, a.Severity)-slices.Index(order, b.Severity), cmp.Compare(a.stage, b.stage))
	})

	found := []Finding{}
	for _, s := range subjects {
		if s.Status == Reported || s.Status == Logged || s.Status == Quiet {
			found = append(found, s.Finding)
		}
	}
	return found
}

// Healthy reports whether findings has no problem and no warning.
func Healthy(findings []Finding) bool {
	return !slices.ContainsFunc(findings, func(f Finding) bool { return f.Severity != Note })
}
