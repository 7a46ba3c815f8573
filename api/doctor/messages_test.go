package doctor

import (
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// silentChecks are the checks that never cause a message, and why.
var silentChecks = map[string]string{
	"leader":         "without a leader no event is recorded, so each server sends this message itself",
	"local-roles":    localCheck,
	"local-ca":       localCheck,
	"local-settings": localCheck,
	"provisioning":   onlyNotes,
	"block-sizes":    onlyNotes,
	"copies":         onlyNotes,
	"trash":          onlyNotes,
	"quotas":         onlyNotes,
	"unfenced":       onlyNotes,
	"user-purges":    onlyNotes,

	"dialed-addresses": "only the caller knows its addresses",
	"journal-recovery": onlyNotes,
	"shared-journal":   onlyNotes,
}

const (
	localCheck = "it concerns the machine that runs doctor"
	onlyNotes  = "it finds only notes"
)

// silentFindings are the problems and warnings that cause no message however long they last, by title, and why.
var silentFindings = map[string]string{
	"node m1 is in maintenance":        "the operator has asked for it, and it ends by itself",
	"node m1 (10.0.0.1) is restarting": "the operator has asked for it, and a restart that stops has its own finding",
	"replicas are resyncing":           "a resync that stalls has its own finding",
	"deliveries to the webhook fail":   "the message would not arrive; the heartbeat stops instead",
}

// faultsOfNodes change the evidence of three healthy nodes with one pool. Together with faults, they reach all checks.
var faultsOfNodes = map[string]func(*Evidence){
	"a dead node":       func(e *Evidence) { e.stopNode(client.NodeDown) },
	"a maintenance":     func(e *Evidence) { e.stopNode(client.NodeMaintenance) },
	"a restart":         func(e *Evidence) { e.stopNode(client.NodeRestarting) },
	"a failed drive":    func(e *Evidence) { e.Nodes.Nodes[0].Drives[0].State = client.DriveFailed },
	"an endless replay": func(e *Evidence) { e.Nodes.Nodes[0].Drives[0].State = client.DriveStarting },
	"a hung drive":      func(e *Evidence) { e.Fleet.Chunkservers[0].Hung = 9e6 },
	"an empty restore":  func(e *Evidence) { e.Pool.Copysets = []client.Copyset{{}} },
	"a wrong MTU":       func(e *Evidence) { e.Fleet.Chunkservers[0].Links = []client.Link{{To: 2, Stalls: minStalls}} },
	"a pulled cable":    func(e *Evidence) { e.Nodes.Nodes[0].Paths = []client.Path{{Node: "m2", State: client.PathFailed}} },

	"two histories": func(e *Evidence) {
		e.Pool.Copysets, e.Fleet.Chunkservers[0].Resumed, e.Fleet.Chunkservers[1].Returned = []client.Copyset{{}}, true, true
	},

	"a filling system disk": func(e *Evidence) { e.Nodes.Nodes[0].SystemDisks = []client.SystemDisk{{Size: 1000, Free: 50}} },
	"a damaged server":      func(e *Evidence) { e.Servers.Servers[1] = damagedMember("s2") },
	"a silent node":         func(e *Evidence) { e.Nodes.Nodes[0].Unreported = 60e6 },
	"a lost address":        func(e *Evidence) { e.Nodes.Nodes[0].LostAddress = true },
	"no holder":             func(e *Evidence) { e.Nodes.Address = &client.ClusterAddress{Address: "10.0.0.50"} },
	"two holders": func(e *Evidence) {
		e.withBalancers(client.Balancer{Reports: true, Holds: true}, client.Balancer{Reports: true, Holds: true})
	},
	"a dead address": func(e *Evidence) {
		e.withBalancers(client.Balancer{Reports: true, Holds: true}, client.Balancer{Reports: true, Tried: client.AddressTries{Tries: true, Failure: "nothing answers", Outage: true}})
	},
	"a foreign machine at the address": func(e *Evidence) {
		e.withBalancers(client.Balancer{Reports: true, Holds: true}, client.Balancer{Reports: true, Tried: client.AddressTries{Tries: true, Failure: "x", Outage: true, Foreign: true}})
	},
	"an unready balancer": func(e *Evidence) {
		e.withBalancers(client.Balancer{Reports: true, Fault: "its HAProxy does not answer"}, client.Balancer{Reports: true, Holds: true})
	},
	"a wrong clock": func(e *Evidence) { e.stopNode(client.NodeDown); e.rejectWithClock(-twoYears) },

	"nearly full metadata":            func(e *Evidence) { e.Servers.MetadataBytes, e.Servers.MetadataLimit = 6<<30, 8<<30 },
	"full metadata":                   func(e *Evidence) { e.Servers.MetadataBytes, e.Servers.MetadataLimit = 8<<30, 8<<30 },
	"too little memory":               func(e *Evidence) { e.Servers.MetadataMemory, e.Servers.Servers[1].Memory = 2<<30, 4<<30 },
	"plain text in encrypted volumes": func(e *Evidence) { e.Watch.PlainText, e.Watch.PlainTextCount = []string{"/vm"}, 2 },
	"a doubtful image volume": func(e *Evidence) {
		e.Images = client.ImageVolumesReply{TotalCount: 2, FileInfos: []client.FileInfo{{File: "/ci/cache", User: "ann"}}}
	},
	"objects that a restore has affected": func(e *Evidence) {
		e.Watch.Restored = client.RestoreEffects{
			Unverified: 2,
			Volumes:    []client.MismatchedVolume{{File: "/db", Mismatch: client.MismatchRolledBack}}, VolumeCount: 1,
			Snapshots: []string{"/db@monday"}, SnapshotCount: 3,
			Kept: []string{"/RecycleBin/log-7"}, KeptCount: 1,
		}
	},
	"clones of many deleted images": (*Evidence).crowdImages,
	"an overdue clone":              func(e *Evidence) { e.postponeExpiry(twoYears) },

	"a hard disk among SSDs": func(e *Evidence) { e.Nodes.Nodes[0].Drives[0].Medium, e.Nodes.Nodes[1].Drives[0].Medium = "hdd", "ssd" },
	"a slower kind of drive": func(e *Evidence) { e.Fleet.Chunkservers[0].Latency = 9000 },
	"slow reads":             func(e *Evidence) { e.Fleet.Chunkservers[0].ReadLatency = 300_000 },

	"a missing journal device": func(e *Evidence) { e.breakJournal(client.JournalMissing) },
	"a stalled journal device": func(e *Evidence) { e.breakJournal(client.JournalStalled) },
	"an unused journal device": func(e *Evidence) { e.breakJournal(client.JournalUnused) },
	"a lossy journal device":   func(e *Evidence) { e.breakJournal(client.JournalOK); e.Fleet.Chunkservers[0].ForgetfulJournal = true },
	"a worn journal device":    func(e *Evidence) { e.breakJournal(client.JournalOK).Health = &client.DriveHealth{Wear: new(95)} },

	"a blocked pool":   func(e *Evidence) { e.Pools.Pools[0].Health = client.PoolUnavailable },
	"a full pool":      func(e *Evidence) { e.Pools.Pools[0].Health = client.PoolFull },
	"a filling pool":   func(e *Evidence) { e.Pools.Pools[0].Used = 900 },
	"a degraded pool":  func(e *Evidence) { e.Pools.Pools[0].Degraded = 1 },
	"a colocated pool": func(e *Evidence) { e.Pools.Pools[0].Colocated = 1 },
	"a restored pool":  func(e *Evidence) { e.Pools.Pools[0].Unconfirmed = true },
	"a narrowed pool":  func(e *Evidence) { e.Pools.Pools[0].Narrowed = true },
	"an empty class":   func(e *Evidence) { e.Pools.Pools[0].Class = "none" },
	"unknown copysets": func(e *Evidence) { e.Pools.Unknown = []client.CopysetRange{{First: 64, Count: 64}} },

	"the only replica is down": func(e *Evidence) {
		e.stopNode(client.NodeMaintenance)
		set := &e.Pool.Copysets[0]
		set.Replicas, set.Members = 1, set.Members[:1]
	},
	"all drives are rolled back": func(e *Evidence) {
		for i := range e.Fleet.Chunkservers {
			e.Fleet.Chunkservers[i].Behind = []uint64{0}
		}
	},
	"all drives have lost their journals": func(e *Evidence) {
		for i := range e.Fleet.Chunkservers {
			c := &e.Fleet.Chunkservers[i]
			c.Behind, c.Gaps, c.Unscrubbed = []uint64{0}, 1, 1
		}
	},
	"a veto":       func(e *Evidence) { e.Fleet.Vetoes = []client.Veto{{Copyset: 7, Rule: "a replica would be removed"}} },
	"lost data":    func(e *Evidence) { e.Fleet.Unreadable = []client.UnreadableRange{{File: "/db", Length: 4096}} },
	"a difference": func(e *Evidence) { e.Fleet.Differing = []client.DifferingRange{{File: "/db", Length: 4096}} },
	"an outvoted replica": func(e *Evidence) {
		e.Fleet.Differing = []client.DifferingRange{{File: "/db", Length: 4096, Outvoted: true}}
	},
	"a last copy": func(e *Evidence) {
		e.Fleet.Chunkservers[0].Draining, e.Fleet.Chunkservers[0].LastCopies = true, []string{"/db"}
	},

	"a stalled rebuild":      func(e *Evidence) { e.Fleet.Rebuild = &client.Rebuild{Missing: true, Copysets: 1} },
	"an endless rebalancing": func(e *Evidence) { e.Fleet.Chunkservers[0].Churning = 1 },
	"a stalled conversion":   func(e *Evidence) { e.Fleet.Chunkservers[0].Converting = true },
	"a stalled removal":      func(e *Evidence) { e.Nodes.Nodes[0].Drives[0].State = client.DriveRemoving },
	"a stalled retirement":   func(e *Evidence) { e.Nodes.Nodes[0].State = client.NodeRetiring },
	"a stalled restart":      func(e *Evidence) { e.Nodes.Restart = &client.Restart{Pending: []string{"m1"}} },
	"a stopped restart":      func(e *Evidence) { e.Nodes.Restart = &client.Restart{Failure: "m1 is not back"} },
	"a stalled move":         func(e *Evidence) { e.Pools.Pools[0].Moving = 1 },
	"a failing duty": func(e *Evidence) {
		e.Watch.FailingDuties = []client.FailingDuty{{Duty: "sweep", Error: "it fails", Age: twoDays}}
	},
	"a failing flatten": func(e *Evidence) {
		e.Watch.FailingJobs = []client.FailingJob{{Job: "flatten", File: "/db", Age: twoDays}}
	},

	"no runner":    func(e *Evidence) { e.BackupJobs.Jobs[0].Runners = nil },
	"a missed run": func(e *Evidence) { e.BackupJobs.Jobs[0].Fault = client.JobMissed },
	"a failed run": func(e *Evidence) { e.BackupJobs.Jobs[0].Fault = client.JobFailed },
	"vanished backups": func(e *Evidence) {
		e.BackupJobs.Jobs[0].Fault, e.BackupJobs.Jobs[0].Trouble = client.JobFailed, "manifests of backups have vanished"
	},
	"a hung run":       func(e *Evidence) { e.BackupJobs.Jobs[0].Current = &client.BackupRun{State: client.RunRunning} },
	"a long run":       func(e *Evidence) { e.BackupJobs.Jobs[0].Current = &client.BackupRun{Began: 1} },
	"a lagging follow": func(e *Evidence) { e.BackupJobs.Jobs[0].Last.Lag = "a set is incomplete" },
	"a restored job":   func(e *Evidence) { e.BackupJobs.Jobs[0].Paused = client.PausedByRestore },
	"overdue backups":  func(e *Evidence) { e.Backups.TotalCount = 1 },
	"doubtful backups": func(e *Evidence) { e.Backups.DoubtfulCount = 1 },
	"a copied repository": func(e *Evidence) {
		e.BackupJobs.Jobs[0].RepositoryID = "id"
		e.BackupJobs.Jobs = append(e.BackupJobs.Jobs, e.BackupJobs.Jobs[0])
		e.BackupJobs.Jobs[1].Name, e.BackupJobs.Jobs[1].Repository = "offsite", "/copy"
	},

	"an abandoned move": func(e *Evidence) { e.Pools.Moves = []client.VolumeMove{{File: "/v", Pool: "fast", Idle: 3600}} },
	"a failed move": func(e *Evidence) {
		e.Pools.Moves = []client.VolumeMove{{File: "/v", Pool: "fast", State: client.MoveFailed, Failure: "pool fast is full"}}
	},
	"a move without a node": func(e *Evidence) {
		e.Pools.Moves = []client.VolumeMove{{File: "/v", Pool: "fast", State: client.MoveQueued, Idle: 3600}}
	},
	"suspended tokens":      func(e *Evidence) { e.Watch.SuspendedTokens = 2 },
	"an unaccepted restore": func(e *Evidence) { e.Watch.Unaccepted = &client.UnacceptedRestore{Time: 1} },
	"a removed address":     func(e *Evidence) { e.Nodes.RemovedAddress = &client.RemovedAddress{Address: "10.0.0.50"} },
	"a dropped server":      func(e *Evidence) { e.Nodes.Nodes[0].Server, e.Nodes.Nodes[0].DroppedServer = "", "s9" },
	"an expired token": func(e *Evidence) {
		e.Watch.Tokens = []client.Token{{Hash: "3f9a", User: "k8s", Time: 1, Expires: 1e12}}
	},
	"a server that is cut off from a drive": func(e *Evidence) {
		e.Watch.Streams = []client.ServerStreams{{Server: e.Servers.Servers[2].ID, Unreachable: []uint64{e.Fleet.Chunkservers[0].ID}, Detour: "s1"}}
	},
	"too many streams": func(e *Evidence) {
		e.Watch.Streams = []client.ServerStreams{{Server: e.Servers.Servers[0].ID, RefusedUsers: []string{"ci"}}}
	},
	"a pool that fills up": func(e *Evidence) { e.Pools.Pools[0].FullInDays = 12 },
	"a worn drive":         func(e *Evidence) { e.Nodes.Nodes[0].Drives[0].Health = &client.DriveHealth{Wear: new(90)} },
	"a failing drive":      func(e *Evidence) { e.Nodes.Nodes[0].Drives[0].Health = &client.DriveHealth{Failed: true} },
	"a hot drive":          func(e *Evidence) { e.Nodes.Nodes[0].Drives[0].Health = &client.DriveHealth{CriticalWarning: 2} },
	"a forgotten move":     func(e *Evidence) { e.Pools.Moves = []client.VolumeMove{{File: "/v", Superseded: true}} },

	"an exposed secret":     func(e *Evidence) { e.BackupJobs.Runners = []client.Runner{{Name: "m1", Exposed: []string{"/f"}}} },
	"a failing webhook":     func(e *Evidence) { e.Watch.DeliveryFailure = "refused" },
	"a failing heartbeat":   func(e *Evidence) { e.Watch.HeartbeatFailure = "refused" },
	"a suspended heartbeat": func(e *Evidence) { e.Watch.HeartbeatSuspended = true },
}

const twoDays = uint64(48 * time.Hour / time.Microsecond)

// stopNode stops all roles of the first node.
func (e *Evidence) stopNode(state client.NodeState) {
	n := &e.Nodes.Nodes[0]
	n.State, n.Up, n.Drives[0].State = state, false, client.DriveDown
	e.Servers.Servers[0].Connected, e.Fleet.Chunkservers[0].Connected = false, false
}

// leadersVerdict returns the verdict of a leader that has seen the same evidence for two days.
func leadersVerdict(e *Evidence) Verdict {
	e.Asked, e.Roles, e.CADir = nil, nil, "" // only the command collects these
	e.Watch.Term = twoDays
	for range 3 { // the age of one observation can lead to another
		observed := Assess(e).Observed
		e.Watch.Observations = nil
		for name, value := range observed {
			e.Watch.Observations = append(e.Watch.Observations, client.Observation{Name: name, Value: value, Age: twoDays})
		}
	}
	return Assess(e)
}

// faultyClusters returns the evidence of each fault that leaves the cluster a leader, by name.
func faultyClusters() map[string]*Evidence {
	clusters := make(map[string]*Evidence)
	for _, f := range faults() {
		e := healthy()
		e.Watch = new(client.WatchReply)
		f.plant(e)
		if e.Refusal == nil {
			clusters[f.name] = e
		}
	}
	for name, plant := range faultsOfNodes {
		e := onNodes(systemd)
		e.Watch = new(client.WatchReply)
		e.Pools.Pools = []client.Pool{{Name: "p", Replicas: 3, Copysets: 64, Free: 100, Health: client.PoolHealthy}}
		e.BackupJobs.Jobs = []client.BackupJob{{Name: "nightly", Runners: []string{"m1", "m2"}, Last: new(client.BackupRun)}}
		plant(e)
		clusters[name] = e
	}
	return clusters
}

// Findings about a cluster of nodes use the operator's words. Only a command may have an expert's.
func TestFindingsSpeakOfDrives(t *testing.T) {
	t.Parallel()
	jargon := regexp.MustCompile(`(?i)copyset|chunkserver`)
	clusters := faultyClusters()
	for name := range faultsOfNodes {
		for _, f := range leadersVerdict(clusters[name]).Findings() {
			texts := []string{f.Title, f.What, f.Why}
			for _, a := range f.Actions {
				texts = append(texts, a.Hint)
			}
			if i := slices.IndexFunc(texts, jargon.MatchString); i >= 0 {
				t.Errorf("%s: %s", name, texts[i])
			}
		}
	}
}

func TestMissingDriveIsNamedOnce(t *testing.T) {
	t.Parallel()
	for report, cause := range map[string]string{
		"the drive of /d is missing: nothing is mounted at /d. Mount it, and the role starts by itself.": "nothing is mounted at /d",
		"the store of drive 2 is missing: /d is empty. Mount its drive, and it starts by itself.":        "/d is empty",
	} {
		e := onNodes(systemd)
		d := &e.Nodes.Nodes[0].Drives[0]
		d.State, d.Device, d.Dir, d.LastError = client.DriveMissing, "", "/d", report
		want := "drive " + d.Name + " is missing: " + cause
		if got := Judge(e)[0].What; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// TestEveryFaultCausesAMessage walks through all checks. A lasting problem or warning must be Reported,
// which makes the leader record an event, or its cause must be. Each exception states its reason.
func TestEveryFaultCausesAMessage(t *testing.T) {
	t.Parallel()
	reporting := make(map[string]bool) // by check
	for name, e := range faultyClusters() {
		verdict := leadersVerdict(e)
		if faultsOfNodes[name] != nil && Healthy(verdict.Findings()) {
			t.Errorf("%s: nothing is found", name)
		}
		for _, s := range verdict.Subjects {
			if s.Severity != Problem && s.Severity != Warning {
				continue
			}
			if s.Status == Absorbed {
				cause := slices.IndexFunc(verdict.Subjects, func(other Subject) bool { return other.Key == s.Reason })
				s = verdict.Subjects[cause]
			}
			switch {
			case silentFindings[s.Title] != "":
			case s.Status != Reported || s.Severity == Note:
				t.Errorf("%s: %q causes no message (%s)", name, s.Title, s.Reason)
			case s.Why == "" || len(s.Actions) == 0:
				t.Errorf("%s: the message %q has no effect or no step", name, s.Title)
			default:
				reporting[s.Check] = true
			}
		}
	}
	for _, check := range Checks() {
		if reason := silentChecks[check]; reporting[check] == (reason != "") {
			t.Errorf("check %s needs either a fault that causes a message, or a reason in silentChecks", check)
		}
	}
}
