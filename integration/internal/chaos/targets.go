package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// A target is a group of tests with one budget, one log and one row in the table.
type target struct {
	name   string
	share  time.Duration // its part of the default budget
	least  time.Duration // the smallest budget that it needs on two cores
	weight int           // a random target's part of the spare time; 0 if its work is fixed
	turns  turns         // which runs include it
	repeat bool          // run rounds with new seeds while the budget allows another
	// steps returns the commands of one round. The round may use the seeds from seed to seed+seedsPerRound.
	steps func(seed uint64, budget time.Duration) []step
}

const (
	// totalBudget is the time for a run with a rotation.
	totalBudget = 5*time.Hour + 30*time.Minute
	// randomBudget is the part of it that belongs to the random targets, however many fixed targets there are.
	randomBudget = totalBudget / 2
)

const seedsPerRound = 1_000_000

// nemesis is the package whose tests inject faults between hosts.
const nemesis = "integration/nemesis"

// lastRelease is the release to which the manual describes the way back.
const lastRelease = "dfd7f4a7"

// failovers returns the step that strikes nodes behind a balancer with each fault once.
func failovers(flags string) step {
	return goTest("integration", "TestFailoversGoUnnoticed", "-failover-faults . %s", flags)
}

// targets returns all targets. The random ones share randomBudget. Those with a
// fixed amount of work come first, so that the others can use the time that they leave.
func targets(releases []string) []target {
	const store = "chunkserver/store"
	const pathTests = "TestPathFaults TestPathFlaps TestPathFaultsDuringWork TestPathFindings TestResyncOnFallback TestPowerFailureWithOneNetwork " +
		"TestMesh TestWitnessAndCable TestMigrationOnFallback"
	const journalTests = "TestJournalFaults TestJournalsBesideRaftLog TestJournalCommand TestJournalCommandIsInterrupted"
	all := []target{
		fixed("branches", 9, simulation("TestBranches", "-branches -schedules 20000")),
		fixed("small-cases", 15, simulation("TestSmallCases TestSharedJournalCases", "-faults 3")),
		fixed("store-recovery", 2, goTest(store, "TestInterruptedConversion TestStart", "-stride 1 -start-mib 1024")),
		fixed("extremes", 7, goTest("cmd/localsnap", "TestExtremeValues", "-extremes-full")),
		fixed("advice", 9, goTest("integration", "TestAdviceForNodes TestAdviceForStoppedRestart", "-machines -parallel 3")),
		fixed("machines", 13, goTest("integration", "TestOperations TestHangingDrive TestDisaster TestSeparateRoles TestRecoveryBlocks", "-machines")),
		fixed("address", 19, goTest("integration", "TestAddress TestAddressFailover TestAddressOutages TestRevocations TestDoctorLeadsFromLostQuorum", "-machines")),
		fixed("bad-week", 12, goTest("integration", "TestBadWeek", "-machines")),
	}
	for _, release := range releases {
		all = append(all, upgradeFrom(release))
	}
	all = append(all,
		fixed("scale", 11, goTest(nemesis, "TestScale TestSlowDisk", "-scale"), goTest("cluster/coordinator", "TestDeletionOfLargeUser", "-large-user 50000")),
		fixed("measurements", 6, goTest("chunkserver", "TestResyncCost TestLostJournalCost", "-resync-chunks 2000 -recovery-mib 256"),
			simulation("TestGrowth", "-growth"), goTest(nemesis, "TestStorageNetworkRate", "-scale")),
		fixed("failover", 15, failovers("-failover-servers 5 -failover-hold 13s")), // longer than all timeouts of servers and balancers
		fixed("failover-balancers", 15, failovers("-failover-balancer nginx"), failovers("-failover-balancer caddy")),
		fixed("links", 3, goTest(nemesis, "TestLinkFaults", "-long -parallel 5")),
		fixed("diagnoses", 5, goTest(nemesis, "TestDiagnoses", "-long -parallel 5")),
		fixed("journal-devices", 18, goTest(nemesis, journalTests, "-long"), goTest("integration", "TestJournalDevice", "-machines")),
		fixed("packets", 5, goTest(nemesis, "TestMetadataUnderPacketFaults", "-long"),
			goTest(nemesis, "TestMetadataUnderPacketFaults", "-long -previous %s", lastRelease)),
		fixed("raft-mutants", 7, goTest("cluster/internal/raftguard", "TestMutants", "-mutants"), goTest("cluster", "TestMutants", "-mutants")),
		fixed("file-mutants", 4, goTest("cluster/internal/raftlog", "TestMutants TestJournalMutants", "-mutants"), goTest("cluster/internal/snapstore", "TestMutants", "-mutants"),
			goTest("fsm", "TestFileMutants TestPendingMutants", "-mutants")),
		fixed("damage", 15, goTest("cmd/role", "TestDamageMatrix", "-damage-trials 2000")),
		fixed("clone-cycles", 10, goTest("integration", "TestCloneCycles TestClientPrograms", "-clone-cycles 20000 -programs")),
		fixed("flattened-clones", 25, goTest("cmd/role", "TestFlattenedClones", "-flattened-clones 1000")),
		fixed("remote-disks", 7, goTest(nemesis, "TestRemotePostgres TestRemoteStreamsCauseNoElection", "-long")),
		fixed("generations", 20, goTest(nemesis, "TestJobGenerations TestRunInFullPool TestRunRevivesRelayDuringSetup TestRunIsKilledBeforeItsRecord", "-long -generations 300")),
		fixed("paths", 11, goTest(nemesis, pathTests, "-long")),
		// No list names the random tests, so this target cannot miss one.
		fixed("seeds", 35, step{args: []string{"make", "test-full", "TESTFLAGS=-v"}}).in(everyRun),
		fixed("races", 32, step{args: []string{"make", "test-long", "TESTFLAGS=-v"}}),
		fixed("mutants", 17, goTest(store, "TestMutants TestMutantsOfMoves TestMutantsOfLostWrites TestMutantsOfSharedPages", "-mutants"), goTest("chunkserver/replica", "TestMutants", "-mutants"),
			goTest("chunkserver/resync", "TestMutants", "-mutants"), goTest("cluster/fleet", "TestMutants TestReplicaMutants TestJournalMutants TestGuardMutants", "-mutants"),
			goTest("cluster/lease", "TestMutants", "-mutants"), goTest("cmd/role", "TestPairMutants", "-mutants"), goTest("chunkserver", "TestMutants", "-mutants"),
			goTest("cmd/internal/disk/internal/nbdrelay", "TestMutants", "-mutants"), goTest("cmd/internal/disk/internal/localdisk", "TestMutants", "-mutants")),
		fixed("purge-mutants", 2, goTest("fsm", "TestPurgeMutants", "-mutants"), goTest("cluster", "TestPurgeMutants", "-mutants"),
			goTest("cluster/coordinator", "TestPurgeMutants TestSharedCutMutants", "-mutants")),
		fixed("restore-mutants", 4, goTest("cmd/role", "TestAcceptanceMutants", "-mutants")),
		fixed("cache-mutants", 2, goTest("cmd/internal/disk/internal/localdir", "TestMutants", "-mutants"), goTest("cmd/internal/disk/internal/unitcache", "TestMutants", "-mutants")),
		fixed("move-limits", 3, goTest("cmd/role", "TestMoveManySnapshots TestMoveMutants", "-move-snapshots 1024 -mutants"), goTest("fsm", "TestMoveMutants", "-mutants")),
		fixed("records", 5, goTest("fsm", "TestChecksumMutants TestRandomFlips TestSoundTreesPass", "-mutants -flips 5000"),
			goTest("cmd/internal/backup/runner", "TestMetadataMutants", "-mutants")),
		fixed("nemesis", 38, goTest(nemesis, "", "-long -skip ^(TestSoak|TestRemote.*|TestJobGenerations|TestRunInFullPool|TestLeaderIsUnpluggedBehindABalancer|TestForgetfulDrives|TestMetadataLosesPower|TestLinkFaults|TestDiagnoses|TestGuestSurvivesMigrations|TestMetadataUnderPacketFaults|%s)$", strings.ReplaceAll(pathTests+" "+journalTests, " ", "|"))),

		// From 200 runs on, TestRandomFaults also checks that each kind of event has occurred.
		repeated("raft", 4, 3*time.Minute, func(seed uint64) []step {
			return []step{
				goTest("cluster", "TestRandomFaults", "-raft.seed %d -raft.runs 300", seed),
				raceTest("cluster", "TestRandomFaults", fmt.Sprintf("-raft.seed %d -raft.runs 10", seed+300)),
			}
		}),
		repeated("replica", 8, 20*time.Second, func(seed uint64) []step {
			return []step{goTest("chunkserver/replica", "TestSim", "-seed %d -seeds 10000", seed)}
		}),
		repeated("resync", 1, 30*time.Second, func(seed uint64) []step {
			return []step{
				goTest("chunkserver/resync", "TestAttempt TestOutReplicaShedsFreedBlocks", "-seed %d -seeds 2000", seed),
				goTest("chunkserver", "TestFlipsWithOutages", "-seed %d -seeds 15", seed),
			}
		}),
		repeated("forgetful-drives", 1, time.Minute, func(seed uint64) []step {
			return []step{goTest("cmd/role", "TestForgetfulDrives", "-forget-seed %d -forget-seeds 24", seed)}
		}),
		repeated("lease", 1, 15*time.Second, func(seed uint64) []step {
			return []step{goTest("cluster/lease", "TestRandomFailures TestPairs", "-seed %d -seeds 1000", seed)}
		}),
		// From 20,000 schedules on, TestCluster also checks that each kind of event has occurred.
		repeated("fleet", 2, 100*time.Second, func(seed uint64) []step {
			return []step{simulation("TestCluster TestJobs TestSeedTellsAll TestForgetfulDrives", "-schedule %d -schedules 20000", seed)}
		}),
		// From 25,000 steps on, TestRandomHistories also checks that each kind of fault has struck.
		repeated("store-model", 2, 100*time.Second, func(seed uint64) []step {
			return []step{goTest(store, "TestRandomHistories TestRandomFamilies", "-seed %d -histories 500 -length 50", seed)}
		}),
		repeated("store-faults", 2, time.Minute, func(seed uint64) []step {
			return []step{goTest(store, "TestKilledProcess TestMembersAreBroughtTogether TestFlippedBit TestLostDatabasePage TestForgetfulDrive",
				"-seed %d -kills 5 -pairs 100 -flips 250 -forgets 60", seed)}
		}),
		// Each round has 40 power failures.
		repeated("forgetful-nodes", 8, 6*time.Minute, func(seed uint64) []step {
			return []step{goTest(nemesis, "TestForgetfulDrives", "-long -parallel 4 -seed %d", seed)}
		}),
		repeated("metadata-power", 1, 90*time.Second, func(seed uint64) []step {
			return []step{goTest(nemesis, "TestMetadataLosesPower", "-long -seed %d", seed)}
		}),
		repeated("stories", 2, time.Minute, func(seed uint64) []step {
			return []step{goTest("cmd/role", "TestRandomStories TestJobsOutliveLeaders TestPairIsLinearizable",
				"-story-seed %[1]d -stories 1 -story-steps 300 -depose-seed %[1]d -depositions 10 -pair-seed %[1]d -pair-rounds 40", seed)}
		}),
		repeated("restores", 2, time.Minute, func(seed uint64) []step {
			return []step{goTest("cmd/role", "TestRestoreModel", "-restore-seed %d -restore-seeds 20", seed)}
		}),
		repeated("moves", 3, 150*time.Second, func(seed uint64) []step {
			return []step{goTest("cmd/role", "TestMoveModel TestFlipsInCluster", "-move-seed %[1]d -move-seeds 16 -flip-seed %[1]d -flip-seeds 3", seed)}
		}),
		repeated("full-drives", 3, 90*time.Second, func(seed uint64) []step {
			return []step{goTest("cmd/role", "TestFullDrives", "-fill-seed %d -fill-seeds 8", seed)}
		}),
		// The next six targets need no flag for the seed, because the runner also sets it in the environment.
		repeated("image-twins", 2, time.Minute, func(uint64) []step {
			return []step{goTest("cmd/internal/backup/transfer", "TestImageVolumeAndTwin", "-twin-seeds 2 -twin-rounds 3")}
		}),
		repeated("any-command", 1, 70*time.Second, func(uint64) []step {
			return []step{goTest("fsm", "TestAnyCommand", "-any-commands 500000")}
		}),
		repeated("churn", 1, 20*time.Second, func(uint64) []step {
			return []step{goTest("cluster", "TestChurn", "-churns 10")}
		}),
		repeated("properties", 2, 45*time.Second, func(uint64) []step {
			return []step{
				goTest("fsm", "TestModel TestQuotasHold TestReservations TestSchedules", "-rapid.checks 200"),
				goTest("cmd/internal/backup", "TestHistories", "-rapid.checks 200"),
			}
		}),
		repeated("data-path", 2, 2*time.Minute, func(uint64) []step {
			return []step{
				raceTest("chunkserver/volume", "TestModel TestSplitCoversEveryByteOnce TestSplitZeroJoinsWhatTouches", "-rapid.checks 50"),
				raceTest("chunkserver/nbd", "TestSequencesMatchModel", "-rapid.checks 50"),
				raceTest("cmd/internal/disk/internal/nbdrelay", "TestModel", "-seeds 10"),
				raceTest("cmd/internal/disk/internal/localdisk", "TestModel TestModelOnAFullDrive", "-seeds 2"),
			}
		}),
		repeated("leader-kills", 2, 90*time.Second, func(uint64) []step {
			return []step{goTest("integration", "TestKilledLeader TestLeadersDieBehindABalancer", "-leader-kills 5 -max-outage 10s -skip /nginx|/caddy")}
		}),
		// The soak test needs time to start, and afterward to compare all that it wrote.
		target{name: "soak", weight: 5, least: 3 * time.Minute, steps: func(seed uint64, budget time.Duration) []step {
			load := (budget - 2*time.Minute) * 9 / 10
			return []step{goTest(nemesis, "TestSoak", "-long -seed %d -soak %v", seed, load.Round(time.Second))}
		}},
	)
	shareRandomTime(all, randomBudget)
	return all
}

// shareRandomTime divides budget among the random targets. Each gets the least time that it needs. They then divide
// the rest by their weights.
func shareRandomTime(all []target, budget time.Duration) {
	weights := 0
	for _, t := range all {
		if t.weight > 0 {
			budget -= t.least
			weights += t.weight
		}
	}

	for i, t := range all {
		if t.weight > 0 {
			all[i].share = t.least + max(0, budget)*time.Duration(t.weight)/time.Duration(weights)
		}
	}
}

// fixed returns a target whose work cannot shrink, so it needs almost its whole share.
func fixed(name string, minutes time.Duration, steps ...step) target {
	share := minutes * time.Minute
	return target{name: name, share: share, least: share * 9 / 10, turns: amongFixed, steps: func(uint64, time.Duration) []step { return steps }}
}

// repeated returns a random target that fills its budget with short rounds.
func repeated(name string, weight int, least time.Duration, round func(seed uint64) []step) target {
	steps := func(seed uint64, _ time.Duration) []step { return round(seed) }
	return target{name: name, weight: weight, least: least, repeat: true, steps: steps}
}

// goTest returns a step that runs the named tests of a package, or all if there are no names.
func goTest(pkg, tests, flags string, values ...any) step {
	s := step{args: []string{"go", "test", "./" + pkg, "-v", "-count=1", "-timeout=0"}, tests: strings.Fields(tests)}
	if len(s.tests) > 0 {
		s.args = append(s.args, "-run", "^("+strings.Join(s.tests, "|")+")$")
	} else {
		s.env = []string{"LOCALSNAP_TIER=long"} // the tier that -run selects too
	}
	s.args = append(s.args, strings.Fields(fmt.Sprintf(flags, values...))...)
	s.fixedSeeds = slices.Contains(s.args, "-mutants") || slices.Contains(s.args, "-branches")
	return s
}

// simulation is goTest for package fleet. Its simulators allocate much and retain little, so they
// run faster with fewer garbage collections.
func simulation(tests, flags string, values ...any) step {
	s := goTest("cluster/fleet", tests, flags, values...)
	s.env = append(s.env, "GOGC=800")
	return s
}

// raceTest is goTest with the race detector. The Makefile says why it needs -cpu 1.
func raceTest(pkg, tests, flags string) step {
	s := goTest(pkg, tests, "-race -cpu 1 -parallel 2 %s", flags)
	s.env = append(s.env, "CGO_ENABLED=1")
	return s
}

func sumShares(targets []target) (sum time.Duration) {
	for _, t := range targets {
		sum += t.share
	}
	return sum
}

// upgradeFrom returns the tests of the upgrade from a release. Only the last one works together with this version.
func upgradeFrom(release string) target {
	name := "upgrade-" + release
	onOneMachine, onHosts := "TestUpgrade", "TestFullStop"
	if release == "27a315d" { // the last one whose directories need a conversion
		onOneMachine += " TestUpgradeOnFullDrive"
	}
	if release != lastRelease {
		return fixed(name, 3, goTest("integration", onOneMachine, "-previous %s", release), goTest(nemesis, onHosts, "-previous %s", release)).in(amongReleases)
	}

	onOneMachine += " TestWayBack TestServerDowngrade TestDriveDowngrade TestImageBackupsWithPreviousVersion TestClaimBindsAfterDriverUpgrade"
	onHosts += " TestRollingUpgrade TestNodesUnderLargeWrites TestPowerFailures TestUpgradeWithTokens"
	return fixed(name, 20,
		goTest("integration", onOneMachine, "-previous %s", release),
		goTest("integration", "TestPackageUpgrade TestNodesUpgrade", "-machines -previous %s", release),
		goTest(nemesis, onHosts, "-previous %s", release)).in(everyRun)
}
