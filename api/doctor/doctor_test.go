package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
)

// healthy returns the evidence of a healthy cluster, collected on one of its machines.
func healthy() *Evidence {
	e := &Evidence{Now: time.Now(), Asked: []Asked{{Address: "s1", Ahead: 20 * time.Millisecond}, {Address: "s2"}}}
	e.Servers.MayFail = 1
	for i, role := range []client.ServerRole{client.ServerLeader, client.ServerVoter, client.ServerVoter} {
		e.Servers.Servers = append(e.Servers.Servers, client.Server{
			ID: fmt.Sprint("s", i+1), Address: fmt.Sprint("m", i+1), Role: role, Connected: true, Healthy: true, Applied: 100000, Version: "1.0"})
		e.Fleet.Chunkservers = append(e.Fleet.Chunkservers, client.Chunkserver{
			ID: uint64(i + 1), Address: fmt.Sprint("c", i+1), Host: fmt.Sprint("c", i+1), Connected: true, Silent: 300e3, Copysets: 64, Used: 1 << 40, Free: 1 << 40, Version: "1.0"})
	}
	for id := range uint64(64) {
		set := client.Copyset{ID: id}
		for _, c := range e.Fleet.Chunkservers {
			set.Members = append(set.Members, client.CopysetMember{Chunkserver: c.ID, State: client.MemberInSync})
		}
		e.Pool.Copysets = append(e.Pool.Copysets, set)
	}
	e.Open.Gateways = []client.Gateway{{ID: "8f14e45f-ceea-467f", Host: "m1", Version: "1.0"}}
	for _, role := range []string{"server", "chunkserver", "gateway"} {
		e.Roles = append(e.Roles, Role{Dir: "/var/lib/localsnap/" + role, Role: role, Filesystem: unix.EXT4_SUPER_MAGIC, Free: 1 << 40, Size: 1 << 41,
			Figures: Figures{MaxFiles: 1 << 20, Clients: 12, MaxClients: 2048}})
	}
	return e
}

// judgeBy returns the findings of one check.
func judgeBy(check string, e *Evidence) []Finding {
	return slices.DeleteFunc(Judge(e), func(f Finding) bool { return f.Check != check })
}

// locate puts the chunkservers on machines, with addresses there.
func (e *Evidence) locate(hosts ...string) {
	for i, host := range hosts {
		e.Fleet.Chunkservers[i].Host, e.Fleet.Chunkservers[i].Address = host, host+":1"
	}
}

// A fault changes the evidence of a healthy cluster.
type fault struct {
	name  string
	plant func(*Evidence)
	want  []string // "severity: what", in order
}

func faults() []fault {
	down := errors.New("dial tcp 10.0.0.1:5555: connect: connection refused")
	return []fault{
		{"a server is down", func(e *Evidence) { e.Servers.Servers[1], e.Servers.MayFail = client.Server{ID: "s2", Address: "m2"}, 0 },
			[]string{"problem: server s2 (m2) is unreachable from the leader"}},
		{"a server has exited", func(e *Evidence) {
			e.Servers.Servers[1] = client.Server{ID: "s2", Address: "m2", Fault: "no space left"}
		},
			[]string{"problem: server s2 (m2) has exited with an error"}},
		{"servers differ", func(e *Evidence) { e.Servers.Servers[1].Fault = "it has another state than server s1" },
			[]string{"problem: server s2 (m2): it has another state than server s1"}},
		{"no leader", func(e *Evidence) {
			*e = Evidence{Refusal: down, Asked: []Asked{{Address: "m1"}, {Address: "m2", Err: down}}}
		}, []string{"problem: server m2 is unreachable: connection refused", "problem: the cluster has no leader"}},
		{"localsnap dev does not run", func(e *Evidence) {
			*e = Evidence{Refusal: down, Asked: []Asked{{Address: "127.0.0.1:5555", Err: down}}}
			for _, role := range []string{"chunkserver", "gateway", "server"} {
				e.Roles = append(e.Roles, Role{Role: role, Dir: "data/" + role, Dev: "data", Err: down})
			}
		}, []string{"problem: the dev cluster in data is not running"}},
		{"no right to ask", func(e *Evidence) {
			*e = Evidence{Refusal: &client.Error{Code: client.InvalidUser, Message: "Invalid user.", Detail: "ann is not an administrator"}}
		}, []string{"problem: the cluster denied the status request: ann is not an administrator"}},
		{"a suspended token asks", func(e *Evidence) {
			*e = Evidence{Refusal: &client.Error{Code: client.Stopped, Suspended: true}}
		}, []string{"problem: the cluster replies, but your token is suspended since a restore of the metadata"}},
		{"a member asks", func(e *Evidence) {
			*e = Evidence{Member: "ann", Refusal: &client.Error{Code: client.InvalidUser}}
		}, []string{"note: the cluster replies, but ann may not check its health"}},
		{"no certificate", func(e *Evidence) {
			*e = Evidence{Refusal: errors.New("HTTP status 400"), Asked: []Asked{{Address: "m1", Refused: true}}}
		}, []string{"problem: the cluster denied the status request: HTTP status 400"}},
		{"disks wait after a restore", func(e *Evidence) {
			e.Open.Reservations = []client.Reservation{{UUID: "1", Doubtful: true}, {UUID: "2", Doubtful: true}, {UUID: "3"}}
		}, []string{"problem: I/O on 2 disks is blocked since the metadata was restored"}},
		{"pairs that are not migrations", func(e *Evidence) {
			now := uint64(e.Now.UnixMicro())
			e.Open.Reservations = []client.Reservation{
				{UUID: "1", Peer: "2", File: "/busy", Machine: "a", Time: now, Handovers: 600}, {UUID: "2", Peer: "1", File: "/busy", Machine: "b", Handovers: 600},
				{UUID: "3", Peer: "4", File: "/old", Machine: "b"}, {UUID: "4", Peer: "3", File: "/old", Machine: "a", Time: now - 25*3600e6},
				{UUID: "5", Peer: "6", File: "/migrates"}, {UUID: "6", Peer: "5", File: "/migrates", Time: now, Handovers: 9}, {UUID: "7"}, {UUID: "8"},
			}
		}, []string{"problem: two machines are using the same volume: /busy (a and b)", "warning: volumes have been open on two machines for over a day: /old (a and b)"}},
		{"snapshots are late", func(e *Evidence) {
			e.Late = client.SchedulesReply{TotalCount: 3, Schedules: []client.Schedule{{File: "/a"}, {File: "/b", Trouble: "its content is not whole"}}}
		}, []string{"warning: 3 scheduled snapshots are overdue: /a, /b (its content is not whole), ..."}},
		{"a follower lags", func(e *Evidence) {
			e.Servers.Servers[2].Healthy, e.Servers.Servers[2].Silent, e.Servers.Servers[2].Behind = false, 7e6, 10
		},
			[]string{"warning: server s3 (m3) is 10 entries behind, and last heard from the leader 7.0 s ago"}},
		{"a clock is wrong", func(e *Evidence) { e.Asked[1].Ahead = -90 * time.Second },
			[]string{"warning: the clock of server s2 differs from that of this machine by 1m30s"}},
		{"half an upgrade", func(e *Evidence) {
			e.Servers.Servers[0].Version, e.Servers.Servers[1].Version, e.Fleet.Chunkservers[2].Version = "1.10", "1.10", "1.10"
			e.Open.Gateways = append(e.Open.Gateways, client.Gateway{ID: "c9f0f895-fb98-4b91"})
		}, []string{"warning: versions older than 1.10 are still running: the gateway on the leader's machine (unknown version), server s3, chunkserver 1, chunkserver 2, the gateway on m1 (1.0)"}},
		{"a new package", func(e *Evidence) { e.Installed = "1.1" }, []string{"warning: version 1.1 is installed on this machine, but the cluster runs 1.0"}},
		{"versions without an order", func(e *Evidence) {
			for i := range 3 {
				e.Servers.Servers[i].Version, e.Fleet.Chunkservers[i].Version = "e9f4634", "e9f4634"
			}
			e.Open.Gateways[0].Version = "c2cdd43"
		}, []string{"warning: different versions are running: the gateway on m1 (c2cdd43), server s1, server s2, server s3, chunkserver 1, chunkserver 2, chunkserver 3 (e9f4634)"}},
		{"overprovisioned", func(e *Evidence) { e.Pools.Pools = []client.Pool{{Replicas: 3, Promised: 5 << 40}} },
			[]string{"note: 5.0 TiB is provisioned, but the drives hold only 2.0 TiB with 3 replicas"}},
		{"overprovisioned with a chunkserver down", func(e *Evidence) {
			e.Pools.Pools, e.Fleet.Chunkservers[0].Connected = []client.Pool{{Replicas: 3, Promised: 5 << 40}}, false
		},
			[]string{"problem: chunkserver 1 (c1) is down"}},
		{"a certificate ends", func(e *Evidence) {
			e.Now = time.Unix(1_800_000_000, 0)
			e.Roles[1].CertificateEnd = time.Unix(1_800_000_000+86400, 0)
		}, []string{"warning: the certificate of the drive at /var/lib/localsnap/chunkserver expires on 2027-01-16"}},
		{"certificates end, and have ended", func(e *Evidence) {
			e.Servers.Servers[1] = client.Server{ID: "s2", Address: "m2"}
			e.Fleet.Chunkservers[0].Connected = false
			e.Ends = map[string]time.Time{"m1": e.Now.Add(100 * 24 * time.Hour), "m2": time.Unix(1_700_000_000, 0), "c1": time.Unix(1_700_000_000, 0), "c2": time.Unix(1_800_000_000, 0)}
			e.Now = time.Unix(1_800_000_000-1, 0)
		}, []string{"problem: the certificate of c1 expired on 2023-11-14", "problem: the certificate of m2 expired on 2023-11-14", "warning: the certificate of c2 expires on 2027-01-15"}},
		{"all certificates have ended", func(e *Evidence) {
			*e = Evidence{Now: e.Now, Refusal: down, Asked: []Asked{{Address: "m1", Err: down}}, Ends: map[string]time.Time{"m1": time.Unix(1_700_000_000, 0)}}
		}, []string{"problem: the certificate of m1 expired on 2023-11-14"}},
		{"a revocation does not count", func(e *Evidence) {
			e.Roles[2].Troubles = []string{"line 3"}
		}, []string{"problem: the gateway in /var/lib/localsnap/gateway has a certificate error: line 3"}},
		{"a new leader", func(e *Evidence) { e.Fleet.Chunkservers[0].Connected, e.Fleet.Chunkservers[0].Unheard = false, true },
			[]string{"note: the leader was just elected and has no heartbeat yet from chunkserver 1 (c1)"}},
		{"a chunkserver is down", func(e *Evidence) {
			e.Fleet.Chunkservers[0].Connected = false
			for i := range e.Pool.Copysets {
				e.Pool.Copysets[i].Members[0].State = client.MemberOut
			}
		}, []string{"problem: chunkserver 1 (c1) is down"}},
		{"a replica is out", func(e *Evidence) { e.Pool.Copysets[9].Members[0].State = client.MemberOut },
			[]string{"problem: 2% of the data is degraded, and no resync is running"}},
		{"one copy is left", func(e *Evidence) {
			e.Pool.Copysets[7].Members[0].State, e.Pool.Copysets[7].Members[1].State = client.MemberOut, client.MemberSyncing
		}, []string{"problem: 2% of the data has fewer than two replicas in sync"}},
		{"one copy is left, as disks are full", func(e *Evidence) {
			e.Pool.Copysets[7].Members[0].State, e.Pool.Copysets[7].Members[1].State = client.MemberOut, client.MemberOut
			e.Fleet.Chunkservers[0].Full, e.Fleet.Chunkservers[1].Full = true, true
		}, []string{"problem: chunkserver 1 (c1) is full", "problem: chunkserver 2 (c2) is full", "problem: 2% of the data has fewer than two replicas in sync"}},
		{"resync", func(e *Evidence) { e.Pool.Copysets[7].Members[1].State = client.MemberSyncing },
			[]string{"warning: replicas of 2% of the data are resyncing"}},
		{"a chunkserver stalls", func(e *Evidence) { e.Fleet.Chunkservers[1].Silent = 4e6 },
			[]string{"problem: chunkserver 2 (c2) has sent no heartbeat for 4.0 s"}},
		{"one is cut off", func(e *Evidence) {
			for i, others := range [][]uint64{{3}, {3}, {1, 2}} {
				e.Fleet.Chunkservers[i].Unreachable = others
			}
		}, []string{"problem: chunkserver 3 (c3) and chunkserver 1 (c1), chunkserver 2 (c2) cannot reach each other"}},
		{"one has left", func(e *Evidence) {
			e.Fleet.Chunkservers = append(e.Fleet.Chunkservers, client.Chunkserver{ID: 4, Address: "c4"})
		},
			[]string{"note: chunkserver 4 (c4) is down and holds no replicas"}},
		{"I/O waits for one after a restore", func(e *Evidence) {
			e.Fleet.Chunkservers[1].Connected, e.Fleet.Chunkservers[1].Awaited = false, true
			e.Pool.Copysets[7].Members = nil
		}, []string{"problem: chunkserver 2 (c2) is down, and I/O is waiting for it"}},
		{"more are awaited than are known", func(e *Evidence) { e.Pool.Copysets[7].Members = nil },
			[]string{"problem: the replicas of 2% of the data have not been located"}},
		{"one comes back too late", func(e *Evidence) { e.Fleet.Strangers = []client.Stranger{{Address: "c4", Copies: 3}} },
			[]string{"problem: a drive (c4) was rejected: it has 3 replicas that predate the cluster restore"}},
		{"one is of another cluster", func(e *Evidence) {
			e.Fleet.Chunkservers[1].Connected, e.Fleet.Strangers = false, []client.Stranger{{Address: "c2", Copies: 3, Cluster: "8f14e45f"}}
		}, []string{"problem: chunkserver 2 (c2) is down", "problem: a drive (c2) was rejected: its directory belongs to cluster 8f14e45f"}},
		{"another one runs in its place", func(e *Evidence) {
			e.Fleet.Chunkservers = append(e.Fleet.Chunkservers, client.Chunkserver{ID: 4, Address: "c2", Host: "c2", Connected: true, Free: 1 << 40, Version: "1.0"})
			e.Fleet.Chunkservers[1].Connected = false
		}, []string{"problem: chunkserver 2 (c2) is down"}},
		{"one is drained", func(e *Evidence) {
			e.Fleet.Chunkservers = append(e.Fleet.Chunkservers, client.Chunkserver{ID: 4, Address: "c4", Connected: true, Draining: true, Free: 1})
		}, []string{"note: chunkserver 4 (c4) is drained"}},
		{"one is drained, and needed", func(e *Evidence) { e.Fleet.Chunkservers[2].Draining, e.Fleet.Chunkservers[2].Copysets = true, 0 },
			[]string{"warning: chunkserver 3 (c3) is draining, but too few others can accept replicas", "note: two of three replicas share a machine, because there are only two"}},
		{"two chunkservers", func(e *Evidence) { e.Fleet.Chunkservers, e.Pool.Copysets = e.Fleet.Chunkservers[:2], nil },
			[]string{"problem: only 2 drives have registered"}},
		{"space", func(e *Evidence) { e.Fleet.Chunkservers[0].Full, e.Fleet.Chunkservers[1].Free = true, 1<<30 },
			[]string{"problem: chunkserver 1 (c1) is full", "warning: chunkserver 2 (c2) has only 1.0 GiB free"}},
		{"a disk that something else has filled", func(e *Evidence) {
			e.Fleet.Chunkservers[0].Full, e.Fleet.Chunkservers[0].Used, e.Fleet.Chunkservers[0].Free = true, 1<<20, 0
		}, []string{"problem: chunkserver 1 (c1) is full, although it stores only 1.0 MiB"}},
		{"no room to come back", func(e *Evidence) {
			e.Fleet.Chunkservers[0].Crowded, e.Pool.Copysets[9].Members[0].State = 1, client.MemberOut
		}, []string{"problem: chunkserver 1 (c1) has too little space to resync 1 replica"}},
		{"corruption with scrub status", func(e *Evidence) {
			e.Fleet.Chunkservers[0].Damaged, e.Fleet.Chunkservers[0].Unmended, e.Fleet.Chunkservers[0].Search = 3, 3, &client.Search{Done: 1}
			e.Fleet.Chunkservers[1].Search = &client.Search{Suspect: true, Done: 0.25}
			e.Fleet.Chunkservers[2].Search = &client.Search{Suspect: true, Left: 88, Done: 0.5}
		}, []string{"problem: chunkserver 3 (c3) has 88 unrepaired corrupt blocks or index pages; a scrub is 50% complete",
			"warning: chunkserver 2 (c2) found and repaired corrupt blocks; a scrub is 25% complete"}},
		{"replicas differ in known ranges", func(e *Evidence) {
			e.Fleet.Chunkservers[1].Search = &client.Search{Compared: 9, Differing: 2}
			e.Fleet.Differing = []client.DifferingRange{{File: "/a", Length: 16 << 20}, {File: "/b", Offset: 1 << 30, Length: 16 << 20, Outvoted: true}}
		}, []string{"problem: replicas of volume /a differ within 16.0 MiB at offset 0",
			"warning: replicas of volume /b have differed within 16.0 MiB at offset 1073741824"}},
		{"inodes", func(e *Evidence) {
			e.Fleet.Chunkservers[0].Full, e.Fleet.Chunkservers[0].Files = true, 65536
			e.Fleet.Chunkservers[1].FreeFiles, e.Fleet.Chunkservers[1].Files = 5000, 65536
			e.Fleet.Chunkservers[2].FreeFiles, e.Fleet.Chunkservers[2].Files = 50000, 65536
		}, []string{"problem: chunkserver 1 (c1) is full: its file system has no inodes left", "warning: chunkserver 2 (c2) has only 5,000 free inodes"}},
		{"a disk loses writes", func(e *Evidence) { e.Fleet.Chunkservers[1].Forgetful = true },
			[]string{"problem: chunkserver 2 (c2) has lost acknowledged writes"}},
		{"a journal device loses writes", func(e *Evidence) { c := &e.Fleet.Chunkservers[1]; c.Forgetful, c.JournalDevice = true, "nvme0n1" },
			[]string{"problem: the journal device of chunkserver 2 has lost acknowledged writes"}},
		{"a disk behind a journal device loses writes", func(e *Evidence) {
			c := &e.Fleet.Chunkservers[1]
			c.Forgetful, c.ForgetfulDrive, c.JournalDevice = true, true, "nvme0n1"
		}, []string{"problem: chunkserver 2 (c2) has lost acknowledged writes"}},
		{"a server was told to join another cluster", func(e *Evidence) { e.Servers.Servers[1].ForeignJoin = "m9:5555" },
			[]string{"warning: server s2 (m2) was told to join m9:5555, which belongs to another cluster"}},
		{"files are deleted", func(e *Evidence) {
			e.Fleet.Chunkservers[1].MissingFile, e.Servers.Servers[1].MissingFile = "slots", "/raft.db"
		},
			[]string{"problem: files of chunkserver 2 (c2) were deleted, such as slots", "problem: files of server s2 (m2) were deleted, such as /raft.db"}},
		{"two disks lose writes", func(e *Evidence) { e.Fleet.Chunkservers[1].Forgetful, e.Fleet.Chunkservers[2].Forgetful = true, true },
			[]string{"problem: chunkserver 2 (c2) has lost acknowledged writes", "problem: chunkserver 3 (c3) has lost acknowledged writes"}},
		{"a chunkserver lags", func(e *Evidence) {
			e.Fleet.Chunkservers[1].Slow, e.Pool.Copysets[9].Members[1].State = true, client.MemberOut
		},
			[]string{"warning: chunkserver 2 (c2) cannot keep up with the other drives"}},
		{"a chunkserver has lagged", func(e *Evidence) { e.Fleet.Chunkservers[1].Slow = true },
			[]string{"note: chunkserver 2 (c2) is keeping up again after repeatedly falling behind"}},
		{"two machines", func(e *Evidence) { e.Fleet.Chunkservers[2].Host = "c2" }, []string{"note: two of three replicas share a machine, because there are only two"}},
		{"two replicas behind a journal device", func(e *Evidence) {
			e.Fleet.Chunkservers[2].Host = "c2"
			for i := range e.Fleet.Chunkservers {
				e.Fleet.Chunkservers[i].JournalDevice = "/dev/nvme0n1"
			}
		}, []string{"note: two of three replicas share a machine, because there are only two", "note: 100% of the data has several replicas behind journal device /dev/nvme0n1 of c2"}},
		{"all replicas behind a journal device", func(e *Evidence) {
			e.locate("127.0.0.1", "127.0.0.1", "127.0.0.1")
			for i := range e.Fleet.Chunkservers {
				e.Fleet.Chunkservers[i].JournalDevice = "/dev/nvme0n1"
			}
		}, []string{
			"note: all replicas are on one machine, so volumes are listed as at-risk",
			"note: 100% of the data has all its replicas behind journal device /dev/nvme0n1 of 127.0.0.1",
		}},
		{"a lost journal", func(e *Evidence) { e.Fleet.Chunkservers[1].Gaps, e.Fleet.Chunkservers[1].Unscrubbed = 1, 2 },
			[]string{"note: chunkserver 2 (c2) is recovering from the loss of its journal: it has 1 replica to resync, and 2 replicas to scrub"}},
		{"one machine", func(e *Evidence) { e.locate("127.0.0.1", "127.0.0.1", "127.0.0.1") }, []string{"note: all replicas are on one machine, so volumes are listed as at-risk"}},
		{"machines with one name", func(e *Evidence) {
			e.locate("m", "m", "m")
			e.Fleet.Chunkservers[0].Address = "c1:5585"
		}, []string{"note: all drives have the same --host"}},
		{"a machine with two names", func(e *Evidence) {
			e.Fleet.Chunkservers[0].Boot, e.Fleet.Chunkservers[1].Boot, e.Fleet.Chunkservers[2].Boot = "a", "a", "b"
		}, []string{"warning: c1, c2 are one machine but count as 2"}},
		{"test setup on one machine", func(e *Evidence) {
			e.Fleet.Chunkservers[0].Boot, e.Fleet.Chunkservers[1].Boot, e.Fleet.Chunkservers[2].Boot = "a", "a", "a"
		}, nil},
		{"copies share a machine", func(e *Evidence) {
			e.Fleet.Chunkservers = append(e.Fleet.Chunkservers, client.Chunkserver{ID: 4, Address: "c4", Host: "c4", Connected: true, Free: 1, Version: "1.0"})
			e.Fleet.Chunkservers[1].Host = "c1"
			e.Pool.Copysets[5].Members[1].Chunkserver = 4
		}, []string{"warning: 99% of the data in class default has replicas that needlessly share a machine"}},
		{"a host is unknown", func(e *Evidence) { e.locate("m", "m", "") }, nil},
		{"two zones", func(e *Evidence) {
			e.Fleet.Chunkservers[0].Zone, e.Fleet.Chunkservers[1].Zone, e.Fleet.Chunkservers[2].Zone = "a", "b", "b"
		},
			[]string{"note: two of three replicas share a zone, because there are only two"}},
		{"one has no zone", func(e *Evidence) { e.Fleet.Chunkservers[0].Zone, e.Fleet.Chunkservers[2].Zone = "a", "b" },
			[]string{"warning: chunkserver 2 (c2) has no zone, but others do"}},
		{"a role is down", func(e *Evidence) { e.Roles[1].Err = fs.ErrNotExist },
			[]string{"problem: the drive at /var/lib/localsnap/chunkserver is not running"}},
		{"a role stalls", func(e *Evidence) { e.Roles[1].Err = context.DeadlineExceeded },
			[]string{"problem: the drive at /var/lib/localsnap/chunkserver is not responding"}},
		{"another user's role", func(e *Evidence) { e.Roles[1].Err = fs.ErrPermission },
			[]string{"note: no permission to query the drive at /var/lib/localsnap/chunkserver"}},
		{"a poor machine", func(e *Evidence) {
			e.Roles[0].Free, e.Roles[1].Filesystem = 1<<30, unix.TMPFS_MAGIC
			e.Roles[1].MaxFiles = 1024
		}, []string{"warning: the system disk of this machine is nearly full: 1.0 GiB of 2.0 TiB are free",
			"warning: the drive at /var/lib/localsnap/chunkserver stores its data on tmpfs (memory)",
			"warning: the drive at /var/lib/localsnap/chunkserver has a limit of only 1024 open files"}},
		{"a slow disk", func(e *Evidence) { e.Roles[1].Sync = 200 * time.Millisecond },
			[]string{"warning: the drive at /var/lib/localsnap/chunkserver has a mean fsync latency of 200 ms"}},
		{"a gateway is full", func(e *Evidence) { e.Roles[2].Clients = 2048 },
			[]string{"problem: the gateway in /var/lib/localsnap/gateway has reached its limit of 2048 client connections"}},
		{"trash", func(e *Evidence) { e.Trash = 2 }, []string{"note: deleted volumes in /RecycleBin: 2"}},
	}
}

func TestDoctorFindsWhatIsWrong(t *testing.T) {
	t.Parallel()
	if found := Judge(healthy()); len(found) != 0 {
		t.Fatalf("found in a healthy cluster: %+v", found)
	}
	for _, tt := range faults() {
		e := healthy()
		tt.plant(e)
		var got []string
		for _, f := range Judge(e) {
			got = append(got, string(f.Severity)+": "+f.What)
			if f.Why == "" || f.Do == "" {
				t.Errorf("%s: finding %q has no impact or no advice", tt.name, f.What)
			}
			for _, a := range f.Actions {
				if a.Do == Start && a.Role == "chunkserver" && slices.ContainsFunc(e.Fleet.Chunkservers, func(c client.Chunkserver) bool {
					runs := slices.ContainsFunc(e.Fleet.Strangers, func(s client.Stranger) bool { return s.Address == c.Address }) ||
						slices.ContainsFunc(e.Fleet.Chunkservers, func(o client.Chunkserver) bool { return o.Connected && o.Address == c.Address })
					return runs && slices.Contains(a.IDs, fmt.Sprint(c.ID))
				}) {
					t.Errorf("%s: advice starts a running chunkserver: %s", tt.name, f.Do)
				}
			}
			t.Logf("%s: %s\n\t%s\n\t-> %s", tt.name, f.What, f.Why, f.Do)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: found\n%s\nwant\n%s", tt.name, strings.Join(got, "\n"), strings.Join(tt.want, "\n"))
		}
	}
}

// Suspect disks are replaced one at a time, so that none receives another's replicas.
func TestDisksAreReplacedOneByOne(t *testing.T) {
	t.Parallel()
	e := healthy()
	advice := func() (do []string) {
		for _, f := range Judge(e) {
			if strings.Contains(f.What, "has lost acknowledged writes") {
				_, how, _ := strings.Cut(f.Do, "(to replace it: ")
				do = append(do, strings.TrimSuffix(how, ")"))
			}
		}
		return do
	}
	e.Fleet.Chunkservers[1].Forgetful, e.Fleet.Chunkservers[2].Forgetful = true, true
	if got, want := advice(), []string{"start another chunkserver: localsnap chunkserver serve --help; localsnap chunkserver drain 2", "first replace chunkserver 2"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	e.Fleet.Chunkservers[1].Draining = true
	if got, want := advice(), []string{"", "first replace chunkserver 2"}; !slices.Equal(got, want) {
		t.Errorf("while the first drains: %q, want %q", got, want)
	}
}
