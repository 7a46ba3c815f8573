package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestBadWeek puts three nodes with TLS through a week of planned work and faults, with a change of
// leader on most days. The webhook must receive exactly the listed messages.
func TestBadWeek(t *testing.T) {
	if !*withMachines {
		t.Skip("runs with make chaos")
	}
	needTools(t)
	lab := newBooted(t)
	w := &week{
		operator: operator{manual: manual{t, lab}, ctx: testContext(t, 25*time.Minute)},
		inbox:    filepath.Join(lab.lab, clientHost, "root/root/messages"),
	}
	w.install(w.ctx)
	w.write("/disk", "write -P 7 0 32M")
	w.setUpWebhook()
	w.expect()

	w.rebootInMaintenance()
	w.expect()

	w.do(w.ctx, "operate/upgrade.md", "Restart the cluster")
	w.expect()

	w.handle("destroy 3 sdb")
	w.write("/disk", "write -P 7 0 32M")
	w.expect("problem: drive m3:1 .*has failed")
	w.changeLeader()
	w.handle("insert 3 sdc")
	w.on(w.ctx, "10.0.0.3", "localsnap drive replace m3:1 /dev/sdc")
	w.expect("resolved: drive m3:1 was removed from the cluster")

	w.awaitAdmin("localsnap cluster transfer --to m2")
	w.handle("scrap 2; assemble 2; boot 2; insert 2 sdb")
	w.expect("problem: node m2 .*is down")
	w.admin(`scp bin/localsnap_*.deb root@10.0.0.2:; ssh root@10.0.0.2 'apt install ./localsnap_*.deb'
		localsnap node token m2 --replace --address 10.0.0.2 | ssh root@10.0.0.2 localsnap node join --drive /dev/sdb`)
	w.awaitHealth()
	w.expect("resolved: node m2 is back")

	w.flipBit()
	w.expect("warning: corruption on drive m1:1 was repaired", "resolved: drive m1:1 has passed a scrub")

	w.fillPool()
	w.expect("warning: pool default is (8.|9.)% full")
	w.changeLeader()
	w.write("/filler", "discard 0 1G")
	w.expect("resolved: pool default is below 75% again")

	w.hangRepository()
	w.expect("problem: backup job often has made no progress")
	w.changeLeader()
	w.handle(`fsfreeze -u "$LAB/share"`)
	w.expect("resolved: backup job often is no longer stalled")

	w.awaitAdmin("localsnap doctor")
	w.changeLeader()
	w.expect()
}

// week is the operator of TestBadWeek.
type week struct {
	operator
	inbox    string   // the file with the bodies that the webhook has received, one on each line
	expected []string // the headlines so far
}

// setUpWebhook makes the clients' machine append each message to its file "messages".
func (o *operator) setUpWebhook() {
	o.on(o.ctx, clientHost, `cat >receiver <<'EOF'
while read -r name value && test -n "$value"; do
  if test "$name" = Content-Length:; then length=${value%?}; fi
done
echo "$(head -c "$length")" >>messages
printf 'HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n'
EOF
		systemd-run --same-dir systemd-socket-activate --listen=10.0.0.10:8080 --accept --inetd bash receiver`)
	o.awaitAdmin("localsnap notify set http://10.0.0.10:8080/hook")
	o.on(o.ctx, clientHost, ": >messages") // that was the test message
}

// eventStart matches the time with which each event in a message begins.
var eventStart = regexp.MustCompile(`(?m)^\w+ \d+ [\d:]+ UTC `)

// received returns the text of each event that the webhook has received.
func (w *week) received() (events []string) {
	bodies, err := os.ReadFile(w.inbox)
	if err != nil {
		w.t.Fatal(err)
	}
	for line := range strings.Lines(string(bodies)) {
		var body struct{ Title, Message string }
		if err := json.Unmarshal([]byte(line), &body); err != nil {
			w.t.Fatalf("the webhook has received %q: %v", line, err)
		}
		_, fault, _ := strings.Cut(body.Title, ": ")
		texts := eventStart.Split(body.Message, -1)[1:]
		severity := strings.Fields(texts[0])[0] // the fault of the first event is only in the title
		texts[0] = strings.Replace(texts[0], severity, strings.TrimSuffix(severity, ",")+": "+fault, 1)
		events = append(events, texts...)
	}
	return events
}

// expect waits for the next events, which begin with regular expressions, and checks that the webhook has received no others. A fault must
// come with its effect and a step.
func (w *week) expect(headlines ...string) {
	w.t.Helper()
	if len(headlines) == 0 {
		w.awaitHealth()
		w.awaitChecks()
	}
	first := len(w.expected)
	w.expected = append(w.expected, headlines...)
	err := wait(testContext(w.t, 4*time.Minute), fmt.Sprint(headlines), func() (bool, error) { return len(w.received()) >= len(w.expected), nil })
	events := w.received()
	begins := func(event, pattern string) bool { return regexp.MustCompile("^" + pattern).MatchString(event) }
	if err != nil || !slices.EqualFunc(events, w.expected, begins) {
		w.t.Fatalf("the webhook has received %q, want %q (%v)", events[first:], headlines, err)
	}
	for _, text := range events[first:] {
		w.t.Log(text)
		lines := strings.Split(text, "\n")
		complete := len(lines) >= 3 && lines[1] != "" && strings.HasPrefix(lines[2], "- ")
		if !complete && !strings.HasPrefix(text, "resolved") {
			w.t.Errorf("%q lacks its effect or its steps", lines[0])
		}
	}
}

// awaitChecks waits until the leader has run its health checks three more times. Two runs record a
// finding, and its message is sent before the third.
func (w *week) awaitChecks() {
	w.t.Helper()
	w.awaitAdmin(`while sleep 1; do
			curl -fsS --cacert admin/ca-cert.pem --cert admin/client-cert.pem --key admin/client-key.pem \
				'https://10.0.0.1:5555/SnapshotCloneService?Version=1.5&Action=GetWatch' | jq .Term >>terms
			if test $(uniq terms | wc -l) -gt 3; then rm terms; break; fi
		done`)
}

// changeLeader moves the leadership, and gives the new leader time to repeat or resolve an event wrongly.
func (w *week) changeLeader() {
	w.t.Helper()
	w.awaitAdmin(`localsnap cluster transfer --to "$(localsnap cluster status | awk '/ voter/ { name = $1 } END { print name }')"`)
	w.awaitChecks()
}

// write runs a command of qemu-io on a volume.
func (w *week) write(volume, command string) {
	w.t.Helper()
	w.await(w.ctx, "10.0.0.1", fmt.Sprintf("qemu-io -f raw -d unmap -c '%s' 'nbd+unix:///%s?socket=/run/localsnap-gateway/nbd.sock'", command, volume))
}

func (w *week) rebootInMaintenance() {
	w.admin("localsnap node maintenance m2")
	w.handle("power_off 2")
	w.write("/disk", "write -P 7 0 32M")
	w.awaitChecks()
	w.admin("if localsnap doctor; then exit 1; fi") // redundancy is reduced
	w.handle("boot 2")
	w.awaitAdmin("localsnap drive list | grep '^m2:1 ' | grep -v -e down -e starting; localsnap node maintenance m2 --end")
}

// flipBit corrupts a block on m1's drive, and reads it there until m1 has repaired it.
func (w *week) flipBit() {
	w.write("/disk", "write -P 0x5a 64M 1M")
	w.on(w.ctx, "10.0.0.1", `drive=$(findmnt -n -o TARGET /dev/sdb | head -1)
		IFS=: read -r file offset _ < <(LC_ALL=C grep -rboaF --exclude-dir=journal "$(printf 'Z%.0s' {1..4096})" "$drive")
		printf X | dd of="$file" bs=1 seek=$((offset + 100)) conv=notrunc,fsync`)
	w.await(w.ctx, "10.0.0.1", `qemu-io -r -f raw -c 'read -P 0x5a 64M 1M' -c 'read -P 0x5a 64M 1M' 'nbd+unix:////disk?socket=/run/localsnap-gateway/nbd.sock'
		localsnap events | grep corruption`)
}

// fillPool writes as much as makes the pool 84% full.
func (w *week) fillPool() {
	w.on(w.ctx, "10.0.0.1", `localsnap volume create /filler 10G
		mib=$(localsnap pool list --json | jq '.[0] | ((.Used + .Free) * 0.84 - .Used) / 1048576 | floor')
		for ((at = 0; at < mib; at += 16)); do echo "write -P 1 ${at}M 16M"; done |
			qemu-io -f raw 'nbd+unix:////filler?socket=/run/localsnap-gateway/nbd.sock' >/dev/null`)
}

// hangRepository starts a backup to a share, which then stops completing writes.
func (w *week) hangRepository() {
	w.handle(`insert 10 share; mkfs.ext4 -q "$(loop 10 share)"; mkdir "$LAB/share"; mount "$(loop 10 share)" "$LAB/share"
		for i in 1 2 3; do
			on 10.0.0.$i "mknod /dev/share b $(stat -c '%Hr %Lr' "$(loop 10 share)"); mount /dev/share /mnt/backup"
		done`)
	w.t.Cleanup(func() {
		w.ctx = context.Background() // the test's own has ended
		w.handle(`fsfreeze -u "$LAB/share" || true; umount "$LAB/share"`)
	})
	w.on(w.ctx, "10.0.0.1", `localsnap volume delete /filler
		head -c 24M /dev/urandom | nbdcopy - 'nbd+unix:////disk?socket=/run/localsnap-gateway/nbd.sock'
		mkdir /mnt/backup/repository
		localsnap backup job set often /mnt/backup/repository --every 1min --limit 2M`)
	w.admin(`for i in 2 3; do ssh root@10.0.0.1 tar -c /etc/localsnap/repositories.conf | ssh root@10.0.0.$i tar -x -C /; done`)
	w.awaitAdmin(`localsnap backup job list often | grep -E 'backup +running'; find "$LAB/share" -size +100k | grep .`)
	w.handle(`fsfreeze -f "$LAB/share"`)
}
