package integration

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// restartable are commands for a machine with systemd that serves its own disk. It has all files
// of the machine that runs the test, which its changes don't reach, and localsnap's package. What
// a container lacks is made up for: the kernel's driver by --fuse, and that systemd there passes
// over disks in fstab.
const restartable = `
root=$DIR/root group=/sys/fs/cgroup
if test -d "$group/unified"; then group+=/unified; fi
group+=/$NAME
on() { nsenter -t "$(cat "$DIR/pid")" -m -u -i -n -p -- env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root bash -euc "$1"; }
build() {
  mkdir "$DIR/changes" "$DIR/work" "$root" "$DIR/units"
  mount -t overlay machine -o "lowerdir=/,upperdir=$DIR/changes,workdir=$DIR/work" "$root"
  rm -rf "$root"/etc/systemd/system/*.wants
  sed -nE 's/.*src: ([^,]+), dst: ([^,}]+).*/\1 \2/p' ../deploy/nfpm.yaml | grep -v /usr/share/ | while read -r from to; do
    case $from in bin/localsnap) from=$BINARY ;; *) from=../$from ;; esac
    install -D -m "$(stat -c %a "$from")" "$from" "$root$to"
  done
  chroot "$root" sh <../deploy/postinstall.sh
  for i in 2 3; do sed "s/5585/558$((4+i))/" "$root/etc/localsnap/chunkserver.conf" >"$root/etc/localsnap/chunkserver$i.conf"; done
  mkdir "$root/etc/systemd/system/localsnap-disk@.service.d"
  printf '[Service]\nExecStart=\nExecStart=/usr/bin/localsnap attach --fuse --timeout 10m /%%I\n' >"$root/etc/systemd/system/localsnap-disk@.service.d/fuse.conf"
  sed -nE "s|^echo '(/dev/disk/by-localsnap/db .*)' >>/etc/fstab|\1|p" ../docs/disks.md >"$DIR/fstab"
  SYSTEMD_FSTAB=$DIR/fstab /lib/systemd/system-generators/systemd-fstab-generator "$DIR/units" "$DIR/units" "$DIR/units"
  cp -r "$DIR/units/." "$root/etc/systemd/system"
  systemctl --root="$root" -q enable localsnap-{server,chunkserver,gateway} localsnap-chunkserver@{2,3} remote-fs.target
  systemctl --root="$root" -q set-default multi-user.target
}
boot() {
  mkdir -p "$group"
  (echo "$BASHPID" >"$group/cgroup.procs"; exec systemd-nspawn -q -D "$root" --register=no --keep-unit --link-journal=no --machine="$NAME" --private-network \
    --bind=/dev/fuse $(printf -- '--bind=%s ' /dev/loop*) -b) </dev/null >"$DIR/console" 2>&1 &
  echo $! >"$DIR/nspawn"
  until ps -o pid= --ppid $! >"$DIR/pid" && on 'systemctl is-active -q multi-user.target'; do kill -0 $!; sleep 0.2; done 2>/dev/null
}
restart() {
  on 'systemctl poweroff'
  while kill -0 "$(cat "$DIR/nspawn")" 2>/dev/null; do sleep 0.1; done
  boot
}
clear_up() {
  on 'localsnap detach --force /db'
  kill -9 $(cat "$DIR/pid")
  while mountpoint -q "$root"; do umount "$root" || sleep 0.1; done
  for _ in $(seq 100); do find "$group" -depth -type d -delete && break || sleep 0.1; done
} 2>/dev/null
`

// rebootLimit bounds how long the machine may take for all of it.
const rebootLimit = 4 * time.Minute

// A machine that serves its own disk is restarted while that has much yet to be written. All of
// it is there afterwards, mounted again by the manual's line of fstab.
func TestReboot(t *testing.T) {
	if !*withKernel {
		t.Skip("runs with make test-kernel")
	}
	need(t, "systemd-nspawn", "nsenter", "nbdfuse", "qemu-nbd", "mkfs.ext4")
	dir := t.TempDir()
	if out, err := exec.Command("mount", "-t", "tmpfs", "machine", dir).CombinedOutput(); err != nil { // as the temporary directory may be on an overlay itself
		t.Fatalf("%v\n%s", err, out)
	}
	t.Cleanup(func() { exec.Command("umount", "-l", dir).Run() })
	ctx, cancel := context.WithTimeout(t.Context(), rebootLimit)
	defer cancel()
	run := func(ctx context.Context, script string) string {
		t.Helper()
		cmd := exec.CommandContext(ctx, "bash", "-c", "set -euo pipefail\n"+restartable+script)
		cmd.Env = append(os.Environ(), "DIR="+dir, "BINARY="+binary, fmt.Sprint("NAME=localsnap", os.Getpid()))
		cmd.WaitDelay = time.Second // the machine has its output, too
		out, err := cmd.CombinedOutput()
		if err != nil && ctx.Err() == nil {
			t.Errorf("%s: %v\n%s", script, err, out)
		}
		return strings.TrimSpace(string(out))
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if t.Failed() {
			t.Log(run(ctx, `tail -n 40 "$DIR/console"; on "journalctl -q --no-pager -n 60 -u 'localsnap-*' -u srv-db.mount"`))
		}
		run(ctx, "clear_up || true")
	})
	run(ctx, "build; boot")
	run(ctx, `on '
		localsnap volume create /db 1G
		localsnap attach --fuse --fs ext4 /db; localsnap detach /db
		systemctl enable --now localsnap-disk@db
		systemctl start srv-db.mount
		mountpoint /srv/db'`)
	wrote := run(ctx, `on 'head -c 64M /dev/urandom | tee /srv/db/file | sha256sum'`)
	run(ctx, "restart")
	if read := run(ctx, `on 'mountpoint -q /srv/db; sha256sum </srv/db/file'`); t.Failed() || read != wrote {
		t.Errorf("before the restart %q was written, now there is %q", wrote, read)
	}
}
