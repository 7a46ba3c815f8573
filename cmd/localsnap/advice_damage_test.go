package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// TestAdviceReplacesDamagedServer destroys the logs of stopped servers, starts them, and follows doctor's steps.
//
// The test is not parallel, because it starts 13 servers at once in this process. On a busy machine, the clusters of
// other tests would lose their leaders meanwhile.
func TestAdviceReplacesDamagedServer(t *testing.T) {
	tier.Full(t)
	var cases sync.WaitGroup // they mostly wait for timeouts, so more of them can overlap than t.Parallel allows
	defer cases.Wait()
	for _, c := range []struct {
		command          string
		servers, damaged int
		fromBackup       bool // the operator prefers the backup to a damaged directory
	}{
		{"node", 1, 1, true}, {"node", 2, 1, false}, {"node", 3, 1, false}, {"node", 3, 3, false},
		{"server", 1, 1, false}, {"server", 3, 1, false}, {"server", 3, 2, false},
	} {
		test := func(t *testing.T) {
			s := newServerSite(t, c.command, c.servers)
			s.fromBackup = c.fromBackup
			s.run("volume", "mkdir", "/kept")
			s.run("cluster", "backup", s.backup())
			s.run("volume", "mkdir", "/later")
			s.awaitVoters()

			var logs []string
			for _, id := range s.ids[:c.damaged] {
				s.stop(id)
				log := filepath.Join(s.dir, id, "server", "raft.db")
				if err := os.WriteFile(log, bytes.Repeat([]byte("damage"), 1<<13), 0o600); err != nil {
					t.Fatal(err)
				}
				logs = append(logs, log)
				s.start(id)
			}
			if c.damaged < c.servers {
				s.follow(s.noRoles, logs...)
			} else {
				s.follow("--data="+filepath.Join(s.dir, "s1"), logs[0]) // only its own machine knows
				for _, log := range logs[1:] {
					s.follow(s.noRoles, log)
				}
			}

			s.awaitVoters()
			if restored := 2*c.damaged >= c.servers; restored {
				s.expectRefusal("the restore of the metadata is not accepted", "doctor", s.noRoles)
				s.run("cluster", "accept-access", "--yes")
			}
			s.run("volume", "mkdir", "/kept/new")
			if !c.fromBackup {
				s.run("volume", "mkdir", "/later/new")
			}
			for _, f := range s.findings("--data=" + filepath.Join(s.dir, "s1")) {
				if strings.Contains(f.What, "is damaged") || strings.Contains(f.What, "is not running") {
					t.Errorf("doctor still reports: %s", f.What)
				}
			}
			if kept, _ := filepath.Glob(filepath.Join(s.dir, "s1/server/lost+found/*/raft.db")); len(kept) != 1 {
				t.Errorf("the damaged log is kept as %q", kept)
			}
		}
		cases.Go(func() { t.Run(fmt.Sprintf("%s %d of %d", c.command, c.damaged, c.servers), test) })
	}
}

// A serverSite runs metadata servers as their systemd units would, each with a file of flags.
type serverSite struct {
	*administrator
	drives  []siteDrive
	dir     string
	ids     []string
	running map[string]*launch.Role
	stopped map[string]bool

	fromBackup bool // selects one of two alternative restores
}

// newServerSite starts a cluster. command is node or server.
func newServerSite(t *testing.T, command string, servers int) *serverSite {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	s := &serverSite{dir: t.TempDir(), running: make(map[string]*launch.Role), stopped: make(map[string]bool)}
	port := freePorts(t)
	var addresses, members []string
	for i := range servers {
		s.ids = append(s.ids, fmt.Sprint("s", i+1))
		addresses = append(addresses, address.HostPort{Host: fmt.Sprint("127.0.0.", i+1), Port: port}.String())
		members = append(members, "--server="+s.ids[i]+"="+addresses[i])
	}
	all := "--servers=" + strings.Join(addresses, ",")
	s.administrator = &administrator{t: t, ctx: ctx, noRoles: "--data=" + t.TempDir(), flags: []string{"--user=root", all}}

	for i, id := range s.ids {
		flags := fmt.Sprintf("--data=%s/%s/server %s", s.dir, id, strings.Join(members, " "))
		if command == "node" {
			flags = fmt.Sprintf("--role=server --address=127.0.0.%d --port=%d %s", i+1, port, all)
			s.writeNodeConf(id, flags)
			flags += " --data=" + filepath.Join(s.dir, id)
		}
		if err := os.WriteFile(s.conf(id), fmt.Appendf(nil, "%s --id=%s --linger=0s %s", command, id, flags), 0o600); err != nil {
			t.Fatal(err)
		}
		s.start(id)
		t.Cleanup(func() { s.stop(id) })
	}

	for i := range 3 { // a restore needs copysets
		drive := role.Chunkserver{Dir: t.TempDir(), Listen: address.Loopback(port + 30 + i), Servers: []address.Server{{HostPort: address.Loopback(port)}}, Store: smallStore}
		s.drives = append(s.drives, siteDrive{role: drive, stop: launch.Run(t, drive.Run)})
	}
	s.run("copyset", "list", "--wait")

	s.awaitVoters()
	if command == "node" {
		polltest.Await(t, "the nodes to report", func() bool { return strings.Count(s.run("node", "list", "--json"), "systemd") == servers })
	}
	return s
}

// A siteDrive is a chunkserver of a serverSite.
type siteDrive struct {
	role role.Chunkserver
	stop func()
}

// writeNodeConf writes the file from which localsnap node restore learns a node's flags.
func (s *serverSite) writeNodeConf(id, flags string) {
	dir := filepath.Join(s.dir, id)
	conf := fmt.Appendf(nil, "LOCALSNAP_NODE=--id=%s %s\n", id, flags)
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, "node.conf"), conf, 0o600)); err != nil {
		s.t.Fatal(err)
	}
}

func (s *serverSite) conf(id string) string { return filepath.Join(s.dir, id+".conf") }

func (s *serverSite) backup() string { return filepath.Join(s.dir, "backup") }

func (s *serverSite) start(id string) {
	flags, err := os.ReadFile(s.conf(id))
	if err != nil {
		s.t.Fatal(err)
	}
	c := new(commands)
	parser, err := newParser(c)
	if err == nil {
		_, err = parser.Parse(strings.Fields(string(flags)))
	}
	if err != nil {
		s.t.Fatal(err)
	}

	s.stopped[id] = false
	if c.Server.ID != "" {
		s.running[id] = launch.Go(c.Server.role().Run)
		return
	}
	n := c.Node.Serve.role()
	n.Manager, n.Bootstrap = "systemd", len(s.running) == 0
	s.running[id] = launch.Go(n.Run)
}

func (s *serverSite) stop(id string) {
	s.stopped[id] = true
	if err := s.running[id].Stop(); err != nil {
		s.t.Logf("%s has ended with: %v", id, err)
	}
}

// awaitVoters waits until all servers vote, and have applied the whole log.
func (s *serverSite) awaitVoters() {
	s.t.Helper()
	c := client.New(strings.Split(strings.TrimPrefix(s.flags[1], "--servers="), ",")...)
	defer c.HTTP.CloseIdleConnections()
	lags := func(m client.Server) bool { return !m.Healthy || m.Role == client.ServerJoining || m.Behind > 0 }
	polltest.Await(s.t, "all servers to vote", func() bool {
		reply, _ := c.ListServers(s.ctx, client.ListServersRequest{})
		return len(reply.Servers) == len(s.ids) && !slices.ContainsFunc(reply.Servers, lags)
	})
}

func (s *serverSite) findings(data string) (found []doctor.Finding) {
	var out bytes.Buffer
	execute(s.ctx, append([]string{"doctor", "--json", data}, s.flags...), &out, io.Discard)
	if err := json.NewDecoder(&out).Decode(&found); err != nil {
		s.t.Fatal(err)
	}
	return found
}

// awaitFinding waits for a finding that names all files.
func (s *serverSite) awaitFinding(data string, files []string) (f doctor.Finding) {
	polltest.Await(s.t, "doctor to name the damaged files", func() bool {
		for _, f = range s.findings(data) {
			if !slices.ContainsFunc(files, func(file string) bool { return !strings.Contains(f.What, file) }) {
				return true
			}
		}
		return false
	})
	s.t.Logf("%s\n%s\n%s", f.What, f.Why, strings.Join(f.Steps(), "\n"))
	return f
}

// follow waits for a finding that names all files, and executes its steps.
func (s *serverSite) follow(data string, files ...string) {
	for _, step := range s.awaitFinding(data, files).Actions {
		s.perform(step)
	}
}

// perform executes one step of a replacement.
func (s *serverSite) perform(step doctor.Action) {
	switch {
	case step.If == "" || step.Command == "": // it only informs the operator
	case step.Do == doctor.Wait:
	case step.Or && !s.fromBackup:
	case strings.HasSuffix(step.Command, " --salvage") && s.fromBackup:
	case strings.HasPrefix(step.Command, "localsnap node restore"):
		s.restoreNodes(step)
	case strings.HasSuffix(step.Command, " --salvage"):
		s.run(strings.Fields(step.Command + " --force")[1:]...) // answers whether all servers are stopped
	case strings.HasPrefix(step.Command, "systemctl stop "):
		s.stop(step.IDs[0])
	case strings.HasPrefix(step.Command, "systemctl start "):
		s.start(step.IDs[0])
	case strings.HasPrefix(step.Command, "localsnap "):
		s.run(strings.Fields(strings.Replace(step.Command, "BACKUP", s.backup(), 1))[1:]...)
	default:
		command := strings.Replace(step.Command, "/etc/localsnap/server.conf", s.conf(step.IDs[0]), 1)
		if out, err := exec.CommandContext(s.ctx, "sh", "-c", command).CombinedOutput(); err != nil {
			s.t.Fatalf("%s: %v: %s", command, err, out)
		}
	}
}

// restoreNodes executes a step with localsnap node restore. A step without a server is for all but the first.
func (s *serverSite) restoreNodes(step doctor.Action) {
	ids := step.IDs
	if len(ids) == 0 {
		ids = s.ids[1:]
	}

	args := strings.Fields(strings.Replace(step.Command, "BACKUP", s.backup(), 1) + " --yes")[3:]
	for _, id := range ids {
		if out, err := (&siteService{site: s, id: id}).restore(args...); err != nil {
			s.t.Fatalf("on %s: %s: %v\n%s", id, step.Command, err, out)
		}
	}
}

func TestDoctorSkipsDirectoryThatHangs(t *testing.T) {
	hanging, sound := t.TempDir(), t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), examineTime)
		defer cancel()
		got := inEachDir(ctx, []string{hanging, sound}, func(path string) []string {
			if path == hanging {
				<-t.Context().Done()
			}
			return []string{path}
		})
		if !slices.Equal(got, []string{sound}) {
			t.Errorf("examined %q", got)
		}
	})
}
