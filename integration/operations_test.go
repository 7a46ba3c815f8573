package integration

import (
	"context"
	"testing"
	"time"
)

// TestOperations lives through an operator's jobs on machines with systemd and loop devices, by running
// the manual's blocks. All the while, a client on another machine writes and verifies without an error.
func TestOperations(t *testing.T) {
	if !*withMachines {
		t.Skip("runs with make chaos")
	}
	needTools(t)
	o := &operator{manual: manual{t, newBooted(t)}, ctx: testContext(t, 15*time.Minute)}
	for _, job := range []struct {
		name string
		do   func()
	}{
		{"install", o.installOnDrives},
		{"set up a client", o.setUpClient},
		{"set up monitoring", o.setUpMonitoring},
		{"name devices that must stay untouched", o.nameWrongDevices},
		{"add, lose, replace and remove a drive", o.changeDrives},
		{"reboot without a drive", o.rebootWithoutDrive},
		{"fill a system disk", o.fillSystemDisk},
		{"maintain and upgrade", o.maintainAndUpgrade},
		{"replace a dead machine", o.replaceMachine},
		{"add a machine and retire another", o.retireMachine},
	} {
		began := time.Now()
		job.do()
		o.awaitHealth()
		t.Logf("%s: %v", job.name, time.Since(began).Round(time.Second))
	}
	o.on(o.ctx, clientHost, "touch stop")
	o.await(o.ctx, clientHost, "test -s status")
	o.on(o.ctx, clientHost, "grep -v -e ' bytes at offset ' -e ' ops; ' io.log || true; test $(cat status) = 0")
	o.admin("localsnap copyset verify")
}

// operator does the jobs of TestOperations.
type operator struct {
	manual
	ctx     context.Context
	writing bool // the client has started
}

// clientHost is the machine that only uses volumes.
const clientHost = "10.0.0.10"

// admin runs a script on the operator's machine, where the functions of the laboratory work too.
func (o *operator) admin(script string) {
	o.t.Helper()
	o.on(o.ctx, yours, commander+script)
}

// adminOutput is admin, and returns the script's output.
func (o *operator) adminOutput(script string) string {
	o.t.Helper()
	out, err := o.output(o.ctx, yours, commander+script)
	if err != nil {
		o.t.Fatalf("%s: %v", script, err)
	}
	return out
}

// awaitAdmin runs a script on the operator's machine until it succeeds.
func (o *operator) awaitAdmin(script string) {
	o.t.Helper()
	ctx, cancel := context.WithTimeout(o.ctx, 3*time.Minute)
	defer cancel()
	o.await(ctx, yours, commander+script)
}

// handle runs functions of the laboratory that need the real machine's view of /sys.
func (o *operator) handle(script string) {
	o.t.Helper()
	if out, err := o.site.(*booted).command(o.ctx, script).CombinedOutput(); err != nil {
		o.t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// awaitHealth waits until the cluster could lose any machine, and the client has made progress.
func (o *operator) awaitHealth() {
	o.t.Helper()
	o.awaitAdmin(`localsnap cluster status | grep 'One more server may fail'
		localsnap drive list | tee drives; test $(grep -c '^m.:.* ok ' drives) = 3; test $(grep -c '^m.:' drives) = 3
		localsnap copyset list --wait`)
	if o.writing {
		o.on(o.ctx, clientHost, `before=$(stat -c %s io.log)
			until test $(stat -c %s io.log) -gt $((before + 20000)); do systemctl is-active -q client; sleep 0.2; done
			if grep -i fail io.log; then exit 1; fi`)
	}
}

func (o *operator) installOnDrives() {
	o.install(o.ctx)
	o.admin("test $(localsnap drive list | grep -c /dev/loop) = 3")
	o.on(o.ctx, "10.0.0.2", "test ! -e /var/lib/localsnap/chunkserver/format")
}

func (o *operator) setUpClient() {
	o.admin("scp bin/localsnap_*.deb root@10.0.0.10:; ssh root@10.0.0.10 'apt install ./localsnap_*.deb'")
	o.check(o.ctx, "install/client.md", "Join as a client")

	// boot returns when logins are possible. This disk waits forever, as if the cluster were down.
	o.on(o.ctx, clientHost, `mkdir /etc/systemd/system/localsnap-disk@.service.d
		printf '[Service]\nExecStart=\nExecStart=/bin/sleep infinity\n' >/etc/systemd/system/localsnap-disk@.service.d/wait.conf
		systemctl enable localsnap-disk@late remote-fs.target`)
	o.handle("power_off 10; boot 10")
	o.await(o.ctx, clientHost, "systemctl is-active -q localsnap-roles.target; test $(systemctl is-active localsnap-disk@late) = activating")

	// Each round checks the pattern of the previous one, in 16 chunks.
	o.on(o.ctx, clientHost, `localsnap volume create /app 1G
		localsnap volume list --json | grep '"User": "app"'
		cat >client <<'EOF'
for ((round = 0; ; round++)); do
  test -e stop && break
  for ((at = 0; at < 1024; at += 64)); do
    echo "read -P $((round % 256)) ${at}M 16k"
    echo "write -P $(((round + 1) % 256)) ${at}M 16k"
  done
  sleep 0.2
done | stdbuf -oL qemu-io --image-opts \
  driver=raw,file.driver=nbd,file.reconnect-delay=60,file.server.type=unix,file.server.path=/run/localsnap-gateway/nbd.sock,file.export=/app >io.log 2>&1
echo $? >status
EOF
		touch io.log
		systemd-run --unit=client --same-dir bash client`)
	o.writing = true
}

func (o *operator) setUpMonitoring() {
	o.on(o.ctx, clientHost, `cat >receiver <<'EOF'
timeout 1 cat >>messages
printf 'HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n'
EOF
		systemd-run --same-dir systemd-socket-activate --listen=10.0.0.10:8080 --accept --inetd bash receiver`)
	o.awaitAdmin("localsnap notify set http://10.0.0.10:8080/hook")
	o.check(o.ctx, "operate/monitoring.md", "Prometheus")
	o.admin("promtool check config monitoring/prometheus.yml")
	o.awaitMetrics("m3:1")
}

// awaitMetrics waits until a target that the servers publish has the metrics of a drive.
func (o *operator) awaitMetrics(drive string) {
	o.t.Helper()
	o.awaitAdmin(`get() { curl -fsS --cacert admin/ca-cert.pem --cert admin/client-cert.pem --key admin/client-key.pem "https://$1"; }
		for target in $(get 10.0.0.2:5555/metrics/targets | grep -oE '10\.0\.0\.[0-9]+:[0-9]+'); do get $target/metrics; done | grep -c 'drive="` + drive + `"'`)
}

// awaitMessage waits until the webhook has received a message that matches a pattern.
func (o *operator) awaitMessage(pattern string) {
	o.t.Helper()
	o.awaitAdmin(`ssh root@10.0.0.10 cat messages | grep -E '` + pattern + `'`)
}

func (o *operator) nameWrongDevices() {
	const refuse = `refuse() { if localsnap "$@" </dev/null; then echo "$*: not refused"; exit 1; fi; }` + "\n"
	o.handle(`insert 3 sde; mkfs.ext4 -q -d /etc/apt "$(loop 3 sde)"; sync; cp "$LAB/drive-3-sde" before`)
	o.on(o.ctx, "10.0.0.3", refuse+`
		all() { refuse drive add "$@"; refuse drive replace m3:1 "$@"; refuse drive remove "$1"; }
		all /dev/sde
		all /dev/sde --wipe
		mount -o ro,noload /dev/sde /media
		all /dev/sde --wipe --yes
		umount /media
		localsnap drive add /dev/sdb --wipe --yes | grep "is already drive m3:1"
		refuse drive replace m3:1 /dev/sdb --wipe --yes
		all /dev/sdx`)
	o.handle(`sync; qemu-img compare -U -f raw -F raw "$LAB/drive-3-sde" before`)
}

func (o *operator) changeDrives() {
	const process = "systemctl show -p MainPID localsnap-node"
	o.on(o.ctx, "10.0.0.3", process+" >process")
	o.handle("insert 3 sdc; insert 3 sdd")
	o.check(o.ctx, "operate/drives.md", "Add a drive")
	o.awaitMetrics("m3:2")
	o.awaitAdmin("localsnap drive list --json | grep -A20 m3:2 | grep '\"Replicas\": [1-9]'; localsnap copyset list --wait")

	o.handle("destroy 3 sdc")
	o.awaitMessage("m3:2")
	o.awaitAdmin(`(localsnap doctor || true) | tee advice; grep 'm3:2.*/dev/loop' advice; grep 'localsnap drive replace m3:2' advice`)
	o.do(o.ctx, "operate/drives.md", "Replace a drive")
	o.do(o.ctx, "operate/drives.md", "Remove a drive")
	o.on(o.ctx, "10.0.0.3", process+" | cmp - process")
}

func (o *operator) rebootWithoutDrive() {
	o.handle("power_off 2; disconnect 2 sdb; boot 2")
	o.awaitAdmin("localsnap drive list | grep '^m2:1 .* missing '")
	o.awaitMessage("m2:1")
	o.on(o.ctx, "10.0.0.2", `systemctl reload localsnap-node
		qemu-io -r -f raw -c 'read 0 4k' 'nbd+unix:////disk?socket=/run/localsnap-gateway/nbd.sock'
		if find /var/lib/localsnap -name format -o -name slots | grep .; then exit 1; fi`)
	o.handle("connect 2 sdb")
	o.awaitAdmin("localsnap drive list | grep '^m2:1 .* ok '")
}

// A node with a full system disk loses at most its server. It starts, and its drive serves.
func (o *operator) fillSystemDisk() {
	o.handle(`d=$LAB/10.0.0.2
		mount -o remount,size=$(($(df --output=used "$d" | tail -1) + 1024))k "$d"
		cat /dev/zero >"$d/filler" || true`)
	o.on(o.ctx, "10.0.0.2", "systemctl restart localsnap-node")
	o.awaitAdmin("localsnap drive list | grep '^m2:1 .* ok '; localsnap copyset list --wait; localsnap volume create /beside 1G")
	o.handle(`mount -o remount,size=50% "$LAB/10.0.0.2"`)
}

func (o *operator) maintainAndUpgrade() {
	o.do(o.ctx, "operate/upgrade.md", "Maintenance")
	const processes = "for i in 1 2 3 10; do ssh root@10.0.0.$i systemctl show -p MainPID localsnap-node; done"
	o.on(o.ctx, clientHost, "systemctl start localsnap-docker")
	o.admin(processes + ` >before
		for i in 1 2 3 10; do ssh root@10.0.0.$i 'apt-get install -y --reinstall ./localsnap_*.deb' </dev/null; done
		` + processes + ` | cmp - before`)
	o.do(o.ctx, "operate/upgrade.md", "Restart the cluster")
	o.admin(processes + ` | paste - before | awk '$1 == $2 { print "not restarted:", $1; exit 1 }'`)
	o.awaitAdmin("localsnap node list --json | grep localsnap-docker") // it still runs the old binary
}

func (o *operator) replaceMachine() {
	o.handle("scrap 3; assemble 3; boot 3; insert 3 sdb")
	o.awaitMessage("[Nn]ode m3")
	o.admin("scp bin/localsnap_*.deb root@10.0.0.3:; ssh root@10.0.0.3 'apt install ./localsnap_*.deb'")
	o.do(o.ctx, "operate/scaling.md", "Replace a dead machine")
}

func (o *operator) retireMachine() {
	o.check(o.ctx, "operate/scaling.md", "Add a machine")
	o.do(o.ctx, "operate/scaling.md", "Add or replace a metadata server")
	o.awaitAdmin("test $(localsnap cluster status | grep -cE 'leader|voter') = 4")
	o.do(o.ctx, "operate/scaling.md", "Retire a machine")
	o.admin("localsnap node list | grep '^m1 *revoked'")
}
