package integration

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
)

var withMachines = flag.Bool("machines", false, "follow the manual on machines with systemd and the package; needs root")

// newSite returns machines that the test is to follow the manual on, without the package.
func newSite(t *testing.T) site {
	if *withMachines {
		return newBooted(t)
	}
	return newPretended(t)
}

// booted is a site of machines that have systemd, their own network, and all files of the
// machine that runs the test, which their changes don't reach.
type booted struct {
	dir string // yours
	lab string
	net string // begins the names of network namespaces
}

// laboratory are commands for the machines, each of which is a directory and a network
// namespace. The switch between them is in the namespace of the operator's.
const laboratory = `
PATH=$PATH:/usr/sbin:/sbin
on() { nsenter -t "$(cat "$LAB/$1/pid")" -m -u -i -n -p -- env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8 bash -c "cd; $2"; }
ssh() { local host=${1#root@}; shift; on "$host" "$*"; }
scp() {
  local to=${@: -1} file
  if test "$1" = -r; then tar -c -C "$2" . | ssh "${to%%:*}" "mkdir '${to#*:}' && tar -x -C '${to#*:}'"; return; fi
  for file in "${@:1:$#-1}"; do get "$file" | ssh "${to%%:*}" "cat >'${to#*:}${file##*/}'"; done
}
get() { case $1 in root@*) ssh "${1%%:*}" "cat '${1#*:}'" ;; *) cat "$1" ;; esac; }
plug() { # a machine into the switch
  ip netns add "$NET-$1"
  ip -n "$NET-$1" link set lo up
  ip -n "$NET-yours" link add "port$1" type veth peer name eth0 netns "$NET-$1"
  ip -n "$NET-yours" link set "port$1" master switch up
  ip -n "$NET-$1" addr add "10.0.0.$1/24" dev eth0
  ip -n "$NET-$1" link set eth0 up
}
assemble() {
  local d=$LAB/10.0.0.$1
  plug "$1"
  mkdir -p "$d" "$LAB/backup"
  mount -t tmpfs machine "$d"
  mkdir "$d/changes" "$d/work" "$d/root" "$d/drives"
  mount -t overlay machine -o "lowerdir=/,upperdir=$d/changes,workdir=$d/work" "$d/root"
  # None of the real machine's services starts.
  rm -rf "$d"/root/etc/systemd/system/*.wants "$d/root/etc/fstab"
  ln -s /dev/null "$d/root/etc/systemd/system/getty.target"
  echo "m$1" >"$d/root/etc/hostname"
}
boot() {
  local d=$LAB/10.0.0.$1 group=/sys/fs/cgroup nspawn drive devices=()
  # In a common control group the systemd of one machine removes what that of another needs.
  if test -d "$group/unified"; then group+=/unified; fi
  group+=/$NET-$1
  mkdir -p "$group"
  for drive in "$d"/drives/*; do if test -e "$drive"; then devices+=("--bind=$(readlink "$drive")"); fi; done
  (echo "$BASHPID" >"$group/cgroup.procs"; exec systemd-nspawn -q -D "$d/root" --register=no --keep-unit --link-journal=no --machine="m$1" --network-namespace-path="/run/netns/$NET-$1" --capability=CAP_NET_ADMIN \
    --bind="$LAB/backup:/mnt/backup" "${devices[@]}" -b systemd.unit=multi-user.target) </dev/null >>"$LAB/console$1" 2>&1 &
  nspawn=$!
  # nspawn first has a short-lived child, in whose namespaces systemctl may succeed without any systemd.
  until pgrep -x -P "$nspawn" systemd >"$d/pid" && on "10.0.0.$1" 'systemctl is-active -q systemd-user-sessions'; do kill -0 "$nspawn"; sleep 0.2; done 2>/dev/null
  for drive in "$d"/drives/*; do if test -e "$drive"; then connect "$1" "${drive##*/}"; fi; done
}
power_off() { # without a shutdown
  kill -9 $(cat "$LAB/10.0.0.$1/pid") && rm "$LAB/10.0.0.$1/pid"
  for _ in $(seq 600); do # until what ran there has ended
    find /sys/fs/cgroup -type d \( -path "*/$NET-$1" -o -path "*/$NET-$1/*" \) -delete 2>/dev/null && break || sleep 0.1
  done
}
# A drive is a loop device with a name such as sdb. Machines have no udev, so the name is a link.
loop() { losetup -n -O NAME -j "$LAB/drive-$1-$2"; }
insert() { truncate -s 4G "$LAB/drive-$1-$2"; losetup -f "$LAB/drive-$1-$2"; connect "$@"; }
connect() {
  local loop; loop=$(loop "$@")
  ln -sfn "$loop" "$LAB/10.0.0.$1/drives/$2"
  on "10.0.0.$1" "test -b $loop || mknod $loop b $(stat -c '%Hr %Lr' "$loop"); ln -sfn $loop /dev/$2"
}
disconnect() { rm "$LAB/10.0.0.$1/drives/$2"; } # from the next boot on
# destroy makes all I/O of a drive fail. A write can extend the file again before the device has shrunk.
destroy() {
  local loop; loop=$(loop "$@")
  until [ "$(blockdev --getsz "$loop")" = 0 ]; do truncate -s 0 "$LAB/drive-$1-$2"; losetup -c "$loop"; done
}
build() {
  ip netns add "$NET-yours"
  ip -n "$NET-yours" link set lo up
  ip -n "$NET-yours" link add switch address 02:00:00:00:01:00 type bridge # else it changes with the ports
  ip -n "$NET-yours" addr add 10.0.0.100/24 dev switch
  ip -n "$NET-yours" link set switch up
  for i in 1 2 3 4 10; do assemble "$i"; boot "$i"; done
}
scrap() { # a machine and its drives
  local d=$LAB/10.0.0.$1 mounted file
  if test -e "$d/pid"; then power_off "$1"; fi
  for mounted in "$d/root" "$d"; do
    for _ in $(seq 300); do
      mountpoint -q "$mounted" || break
      umount "$mounted" || sleep 0.1
    done
    if mountpoint -q "$mounted"; then echo "$mounted is still in use after 30 s" >&2; return 1; fi
  done
  for file in "$LAB/drive-$1"-*; do losetup -n -O NAME -j "$file" | xargs -r losetup -d; rm -f "$file"; done
  ip -n "$NET-yours" link del "port$1"
  ip netns del "$NET-$1"
}
clear_up() {
  for i in 1 2 3 4 10; do scrap "$i"; done
  ip netns del "$NET-yours"
}
`

var (
	laboratories atomic.Int32 // that this process has built

	// makePackage builds the package once for all tests.
	makePackage = sync.OnceValues(exec.Command("make", "-C", "..", "package").CombinedOutput)
)

func newBooted(t *testing.T) *booted {
	t.Helper()
	need(t, "systemd-nspawn", "nsenter", "ip", "dpkg")
	if os.Getuid() != 0 {
		t.Fatal("-machines needs root's rights")
	}
	b := &booted{dir: filepath.Join(t.TempDir(), "yours"), lab: t.TempDir(), net: fmt.Sprint("localsnap", os.Getpid(), "n", laboratories.Add(1))}
	if err := os.MkdirAll(filepath.Join(b.dir, "bin"), 0o700); err != nil {
		t.Fatal(err)
	}
	if out, err := makePackage(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Cleanup(func() {
		for _, host := range hosts {
			if t.Failed() && host != yours {
				journal, _ := b.command(context.Background(), `on "$1" "journalctl -q --no-pager -n 30 -u 'localsnap-*'"`, host).CombinedOutput()
				t.Logf("%s:\n%s", host, journal)
			}
		}
		if out, err := b.command(context.Background(), "clear_up").CombinedOutput(); err != nil {
			t.Errorf("clear up: %v\n%s", err, out)
		}
	})
	if out, err := b.command(t.Context(), `build; cp "$(ls -t "$1"/localsnap_*.deb | head -1)" bin/; cp bin/*.deb "$1"/SHA256SUMS .`, absolute(t, "../bin")).CombinedOutput(); err != nil {
		t.Fatalf("build machines: %v\n%s", err, out)
	}
	return b
}

// command returns one that knows the laboratory.
func (b *booted) command(ctx context.Context, script string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", append([]string{"-c", "set -euo pipefail\n" + laboratory + script, "bash"}, args...)...)
	cmd.Dir = b.dir
	cmd.Env = append(os.Environ(), "LAB="+b.lab, "NET="+b.net, "PATH="+filepath.Dir(binary)+":"+os.Getenv("PATH"))
	return cmd
}

func (b *booted) adapt(sample string) string { return sample }

func (b *booted) output(ctx context.Context, host, script string) (string, error) {
	cmd := b.command(ctx, `on "$1" "$2"`, host, script)
	if host == yours {
		cmd = b.command(ctx, `ip netns exec "$NET-yours" bash -c "$1"`, "set -euo pipefail\n"+laboratory+script)
	}
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%w\n%s", err, out)
	}
	return string(out), err
}

func (b *booted) kill(host, role string) error {
	_, err := b.output(context.Background(), host, "systemctl kill -s KILL localsnap-"+role+"; systemctl stop localsnap-"+role)
	return err
}
