package integration

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/internal/quote"
)

// maxRecoveryCalls is the number of commands, apart from doctor, that may lead from a lost quorum to a healthy cluster.
const maxRecoveryCalls = 10

// TestDoctorLeadsFromLostQuorum loses one machine and the log of another one's server, while the cluster has an address and
// a disk that uses it. It then runs only the localsnap commands that doctor prints, in their order, and each must work at once.
// The directory of the remaining server is a mount point.
func TestDoctorLeadsFromLostQuorum(t *testing.T) {
	s := newAddressSite(t)
	need(t, "nbdfuse", "mkfs.ext4", "script")
	s.do(s.ctx, "install/machines.md", "3. Set the address")
	s.on(s.ctx, "10.0.0.1", "cd /var/lib/localsnap; systemctl stop localsnap-node; mount --bind server server; systemctl start localsnap-node")
	resumeDisk := s.attachThroughAddress()
	s.awaitHealth()
	r := &recovery{operator: &s.operator}
	for _, f := range r.findings() { // such as the file system of the laboratory's machines
		r.earlier = append(r.earlier, f.Key)
	}

	s.handle(addressTools + "cut_power 3")
	if err := s.kill("10.0.0.2", "node"); err != nil {
		t.Fatal(err)
	}
	s.on(s.ctx, "10.0.0.2", "rm /var/lib/localsnap/server/raft.db*; systemctl start localsnap-node")

	if err := wait(s.ctx, "a healthy cluster", func() (bool, error) { return r.followDoctor(), nil }); err != nil {
		t.Fatalf("%v; doctor prints:\n%s", err, r.printed)
	}
	t.Logf("%d calls:\n%s", len(r.calls), strings.Join(r.calls, "\n"))
	if len(r.calls) > maxRecoveryCalls {
		t.Errorf("the recovery has taken more than %d calls", maxRecoveryCalls)
	}

	resumeDisk()
	s.awaitHealth()
	s.admin(addressTools + `curve 10.0.0.20 'CreateFile&File=/curve&Size=1' | grep '"Code":"0"'
		curl -fsS --cacert admin/ca-cert.pem --resolve disks.example.com:5555:10.0.0.50 https://disks.example.com:5555/readyz`)
	s.on(s.ctx, "10.0.0.1", "test -s /var/lib/localsnap/server/lost+found/*/raft.db")
	s.on(s.ctx, "10.0.0.2", "test -s /var/lib/localsnap/server/lost+found/*/fsm.db")
}

// attachThroughAddress attaches a disk to the operator's machine, with a token and the cluster's address, and writes to it.
// The result checks that the same disk still has that data, and accepts more.
func (s *addressSite) attachThroughAddress() (resume func()) {
	s.t.Helper()
	s.holder(3)
	s.admin("mkdir trust db; cp admin/ca-cert.pem trust; (umask 077; localsnap token create bob --data >bob.token)")

	// One script must use the disk, because each has its own mount namespace.
	const script = `export LOCALSNAP_SERVERS=10.0.0.50:5555 LOCALSNAP_TLS=$PWD/trust LOCALSNAP_TOKEN_FILE=$PWD/bob.token LOCALSNAP_DISKS=$PWD/disks
		trap 'localsnap detach --force /db || true' EXIT
		localsnap volume create /db 256M; localsnap attach /db --fs ext4 --mount "$PWD/db"
		head -c 4M /dev/urandom >data; dd if=data of=db/before conv=fsync; touch attached
		until test -e resume -o -e abort; do sleep 0.2; done; test -e resume
		dd if=data of=db/after conv=fsync
		for file in before after; do dd if=db/$file iflag=direct bs=1M | cmp - data; done`
	var failure error
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		failure = s.run(context.WithoutCancel(s.ctx), yours, script) // a kill would leave the disk attached
	}()
	signal := func(name string) {
		if err := os.WriteFile(filepath.Join(s.site.(*booted).dir, name), nil, 0o600); err != nil {
			s.t.Error(err)
		}
		<-ended
	}
	s.t.Cleanup(func() {
		signal("abort")
		if s.t.Failed() {
			s.t.Logf("the disk's script: %v", failure)
		}
	})

	s.awaitAdmin("test -e attached")
	return func() {
		signal("resume")
		if failure != nil {
			s.t.Fatal("the disk has not survived")
		}
	}
}

// A recovery is an operator on m1, who knows that m3 is permanently lost, and has the machine 10.0.0.4 to replace it.
type recovery struct {
	*operator
	earlier []string // the keys of the findings from before the outage
	calls   []string
	printed string // doctor's latest findings
	token   string // for the new machine
}

func (r *recovery) findings() (found []doctor.Finding) {
	out, err := r.output(r.ctx, "10.0.0.1", "localsnap doctor --json 2>/dev/null || true")
	if err == nil {
		err = json.Unmarshal([]byte(out), &found)
	}
	if err != nil {
		r.t.Fatalf("doctor: %v\n%s\nbefore that:\n%s", err, out, r.printed)
	}
	return slices.DeleteFunc(found, func(f doctor.Finding) bool { return f.Severity == doctor.Note || slices.Contains(r.earlier, f.Key) })
}

// followDoctor runs the commands of the first finding that has some. It reports whether the recovery is complete.
func (r *recovery) followDoctor() (healthy bool) {
	found := r.findings()
	r.printed = ""
	for _, f := range found {
		r.printed += f.What + "\n  -> " + strings.Join(f.Steps(), "\n  -> ") + "\n"
	}

	for _, f := range found {
		steps := slices.DeleteFunc(slices.Clone(f.Actions), r.skips)
		if len(steps) > 0 {
			r.t.Logf("doctor prints:\n%s", r.printed)
			for _, step := range steps {
				r.perform(step)
			}
			return false
		}
		if strings.Contains(f.Do, "wait a minute") {
			return false
		}
	}
	return len(found) == 0 && len(r.calls) > 0
}

var onlyShows = regexp.MustCompile(`^localsnap (doctor|top|\w+ list|cluster address show)\b`)

// skips reports whether a step is an alternative, is on the dead machine, or is no localsnap command that changes something.
func (r *recovery) skips(step doctor.Action) bool {
	changes := strings.HasPrefix(step.Command, "localsnap ") && !onlyShows.MatchString(step.Command)
	onDeadMachine := slices.Contains(step.On, "m3")
	return !changes || step.Or || onDeadMachine
}

// perform runs a step in a terminal, and answers its question with yes.
func (r *recovery) perform(step doctor.Action) {
	host := "10.0.0.1"
	if len(step.On) > 0 {
		host = strings.Replace(step.On[0], "m", "10.0.0.", 1)
	}
	command := strings.NewReplacer("ADDRESS", "10.0.0.4", "DEVICE", "/dev/sdb").Replace(step.Command)
	script := "echo y | script -qec " + quote.Argument(command) + " /dev/null"
	switch {
	case strings.HasPrefix(command, "localsnap node token"):
		script = command + " 2>/dev/null"
	case strings.HasPrefix(command, "localsnap node join"):
		host, script = "10.0.0.4", "echo "+quote.Argument(r.token)+" | "+command
	}

	began := time.Now()
	out, err := r.output(r.ctx, host, script)
	if err != nil {
		r.t.Fatalf("on %s: %s: %v", host, command, err)
	}
	r.calls = append(r.calls, "on "+host+": "+command)
	if strings.HasPrefix(command, "localsnap node token") {
		r.token, out = strings.TrimSpace(out), ""
	}
	r.t.Logf("on %s, in %v: %s\n%s", host, time.Since(began).Round(time.Second), command, out)
}
