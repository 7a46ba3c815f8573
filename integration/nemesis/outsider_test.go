package nemesis

import (
	"bufio"
	"cmp"
	"encoding/base64"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/internal/program"
)

var guestDir = flag.String("guest", "", "make the outsider a virtual machine with the nbd driver, which kernel/build has built in this `directory`")

// An outsider is a machine that has only the binary and a token, and reaches nothing but the balancer of a fleet.
// The test types into its shell, which has the functions of testdata/outsider.sh.
type outsider struct {
	*fleet
	balancer *process
	setup    balancer.Setup // of the balancer
	machine  *host

	keyboard io.Writer
	screen   *os.File
	lines    *bufio.Scanner // of screen
}

func startOutsider(t *testing.T, kind balancer.Kind) *outsider {
	return newOutsider(startFleet(t, layout{chunkservers: 3, gateways: 1}), kind)
}

func newOutsider(f *fleet, kind balancer.Kind) *outsider {
	t := f.t
	testneed.Programs(t, "nbdfuse", "nsenter")
	testneed.Devices(t, "/dev/fuse", "/dev/loop-control")
	o := &outsider{fleet: f}
	o.whole(patient)
	transport := o.api.HTTP.Transport   // in a secure fleet, the transport adds TLS
	o.api = client.New(o.api.URLs()...) // they say http://, without which it would not send a token
	o.api.HTTP.Transport = transport
	t.Cleanup(o.api.HTTP.CloseIdleConnections)
	o.api.Token = o.administer("token", "create", "root", "--admin")
	authority := o.startSecureBalancer(kind)

	machine := o.newHost("outsider")
	o.machine = machine
	must(t, machine.filter("ip saddr != "+o.balancer.address+" drop", "ip daddr != "+o.balancer.address+" drop"))
	if *guestDir != "" {
		o.bootGuest(machine)
	} else {
		o.openShell(machine)
	}

	o.putFile("functions", o.readFile("testdata/outsider.sh"))
	o.putFile("authority.pem", authority)
	o.putToken("ci.token", "--data")
	o.sh(". ./functions; export SSL_CERT_FILE=authority.pem LOCALSNAP_TOKEN_FILE=ci.token LOCALSNAP_SERVERS=https://" + o.balancer.address)
	return o
}

// administer runs a command as root on the first server, and returns its output.
func (o *outsider) administer(args ...string) string {
	o.t.Helper()
	access := cmp.Or(o.access, "--socket="+filepath.Join(o.servers[0].dir, "admin.sock"))
	cmd := exec.CommandContext(o.t.Context(), o.program, append(args, access)...)
	out, err := program.Output(cmd)
	must(o.t, err)
	return out
}

// startSecureBalancer runs a balancer on port 443, and returns the certificate of its authority.
func (o *outsider) startSecureBalancer(kind balancer.Kind) string {
	b := o.newProcess("balancer")
	ca := filepath.Join(b.dir, "ca")
	must(o.t, tool("", o.program, "cert", "ca", "--out", ca))

	o.balancer = b
	pair := o.certifyBalancer("api", ca)
	o.setup = balancer.Setup{Kind: kind, Deploy: cmp.Or(o.deploy, currentDeploy), Listen: b.address + ":443", Servers: strings.Split(o.addresses(), ","), CA: o.authority, Certificate: pair}
	o.launchBalancer()
	return o.readFile(ca + "/ca-cert.pem")
}

// certifyBalancer lets the CA in a directory issue a certificate for the balancer. It returns the file that has it and its key.
func (o *outsider) certifyBalancer(name, ca string) (pair string) {
	own := filepath.Join(o.balancer.dir, name)
	must(o.t, tool("", o.program, "cert", "node", name, "--ca", ca, "--role=balancer", "--host", o.balancer.address, "--out", own))
	must(o.t, os.WriteFile(own+".pem", []byte(o.readFile(own+"/server-cert.pem")+o.readFile(own+"/server-key.pem")), 0o600))
	return own + ".pem"
}

// serveAsClusterAddress makes the balancer of a secure fleet look like the cluster's address: it listens on port 5555, and only
// the cluster's CA verifies it.
func (o *outsider) serveAsClusterAddress() {
	o.balancer.kill()
	o.setup.Listen, o.setup.Certificate = o.balancer.address+":5555", o.certifyBalancer("address", filepath.Dir(o.authority))
	o.launchBalancer()

	o.putFile("ca-cert.pem", o.readFile(o.authority))
	o.sh("install -D -m 644 -t /srv/ca ca-cert.pem; unset SSL_CERT_FILE; export LOCALSNAP_TLS=/srv/ca LOCALSNAP_SERVERS=" + o.setup.Listen)
}

// currentDeploy has this version's files for the balancers.
const currentDeploy = "../../deploy"

// launchBalancer starts the balancer with o.setup, and waits until it listens.
func (o *outsider) launchBalancer() {
	b, cmd := o.balancer, o.setup.Command(o.t)
	b.program, b.args, b.env = cmd.Path, cmd.Args[1:], cmd.Env
	b.start()
	polltest.AwaitWithin(o.t, patient, "the balancer to listen", func() bool { return reaches(o.t, b.host, o.setup.Listen) })
}

// openShell makes the outsider a shell with its own mounts. Its disks use FUSE.
func (o *outsider) openShell(machine *host) {
	shell, err := machine.command("bash")
	must(o.t, err)
	o.connect(shell)
	records := filepath.Join(o.dir, "disks")
	o.t.Cleanup(func() { // a loop device would outlive a failed test
		const script = `for id in $(ls /run/localsnap/disks); do losetup -nO NAME,BACK-FILE | grep -F /$id/ | cut -d' ' -f1 | xargs -r losetup -d; done`
		_ = tool("", "nsenter", "--mount", fmt.Sprint("--target=", shell.Process.Pid), "sh", "-c", script)
	})

	o.sh("mkdir -p /dev/disk && for dir in /run /srv /dev/disk; do mount -t tmpfs tmpfs $dir || exit; done")
	o.sh(fmt.Sprintf("cd %q; export PATH=%q:$PATH:/usr/sbin HOME=$PWD XDG_CONFIG_HOME=$PWD LOCALSNAP_DISKS=%q", o.dir, filepath.Dir(o.program), records))
	o.sh("if [ -e /sys/module/nbd ] || modinfo nbd; then driver=--fuse; fi") // otherwise attach must choose that itself
}

// bootGuest makes the outsider a virtual machine that runs kernel/outsider.
func (o *outsider) bootGuest(machine *host) {
	image := filepath.Join(o.dir, "guest.img")
	_, err := run(o.t.Context(), "", "mkfs.ext4", "-q", "-O", "^has_journal", "-d", filepath.Join(*guestDir, "root"), image, "2G")
	must(o.t, err)

	qemu, err := machine.command("qemu-system-x86_64", "-M", "q35", "-cpu", "max", "-m", "512",
		"-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio", "-nic", "user,model=virtio-net-pci",
		"-kernel", "vmlinuz", "-initrd", "initrd", "-append", "console=ttyS0 quiet panic=-1 mitigations=off job=outsider",
		"-drive", "format=raw,if=virtio,cache=unsafe,file="+image)
	must(o.t, err)
	qemu.Dir = *guestDir
	o.connect(qemu)
	o.awaitStatus("the boot", func(line string) { o.t.Log(line) })
}

// connect starts the process that has the outsider's shell on its standard streams.
func (o *outsider) connect(cmd *exec.Cmd) {
	screen, output, err := os.Pipe()
	must(o.t, err)
	defer output.Close()
	o.screen, o.lines = screen, bufio.NewScanner(screen)
	o.keyboard, err = cmd.StdinPipe()
	must(o.t, err)

	cmd.Stdout, cmd.Stderr = output, output
	must(o.t, cmd.Start())
	o.t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
		screen.Close()
	})
}

// sh runs commands in the outsider's shell. Each must succeed.
func (o *outsider) sh(commands ...string) {
	o.t.Helper()
	for _, command := range commands {
		o.typeCommand(command)
		o.awaitStatus(command, func(line string) { o.t.Log(line) })
	}
}

// output runs a command, which must succeed, and returns its lines.
func (o *outsider) output(command string) (lines []string) {
	o.t.Helper()
	o.typeCommand(command)
	o.awaitStatus(command, func(line string) { lines = append(lines, line) })
	return lines
}

func (o *outsider) typeCommand(command string) {
	o.t.Helper()
	_, err := fmt.Fprintf(o.keyboard, "{ %s\n} </dev/null; echo \"== status $?\"\n", command)
	must(o.t, err)
}

// awaitStatus passes on the output of a command, and checks its exit status.
func (o *outsider) awaitStatus(command string, print func(line string)) {
	o.t.Helper()
	must(o.t, o.screen.SetReadDeadline(time.Now().Add(5*patient)))
	for o.lines.Scan() {
		_, status, ended := strings.Cut(o.lines.Text(), "== status ")
		switch {
		case !ended:
			print(o.lines.Text())
		case status == "0":
			return
		default:
			o.t.Fatalf("%s: exit status %s", command, status)
		}
	}
	o.t.Fatalf("%s has not finished: %v", command, o.lines.Err())
}

func (o *outsider) putFile(name, text string) {
	o.t.Helper()
	o.sh(fmt.Sprintf("(umask 077; echo %s | base64 -d >%s)", base64.StdEncoding.EncodeToString([]byte(text)), name))
}

// putToken gives the outsider a file with a new token, and returns the token.
func (o *outsider) putToken(name string, flags ...string) string {
	o.t.Helper()
	token := o.administer(append([]string{"token", "create", user}, flags...)...)
	o.putFile(name, token)
	return token
}

func (o *outsider) readFile(path string) string {
	o.t.Helper()
	text, err := os.ReadFile(path)
	must(o.t, err)
	return string(text)
}
