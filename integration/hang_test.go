package integration

import (
	"context"
	"testing"
	"time"
)

// TestHangingDrive stalls every write of a device under load. The gateway and the other drive of its node continue.
func TestHangingDrive(t *testing.T) {
	if !*withMachines {
		t.Skip("runs with make chaos")
	}
	needTools(t)
	lab := newBooted(t)
	o := &operator{manual: manual{t, lab}, ctx: testContext(t, 5*time.Minute)}
	o.install(o.ctx)

	// The device's file is on a file system of its own, which can be frozen.
	o.handle(`truncate -s 5G "$LAB/outer.image"; mkfs.ext4 -q "$LAB/outer.image"; mkdir "$LAB/outer"; mount -o loop "$LAB/outer.image" "$LAB/outer"
		ln -s outer/device "$LAB/drive-3-sdc"; insert 3 sdc
		queue=/sys/block/$(basename "$(loop 3 sdc)")/queue/nr_requests; cat $queue >"$LAB/queue"; echo 32 >$queue`) // as short as a SATA drive's
	t.Cleanup(func() {
		const restoreQueue = `cat "$LAB/queue" >"/sys/block/$(basename "$(loop 3 sdc)")/queue/nr_requests"; `
		if out, err := lab.command(context.Background(), `fsfreeze -u "$LAB/outer" || true; `+restoreQueue+`losetup -d "$(loop 3 sdc)"; umount -l "$LAB/outer"`).CombinedOutput(); err != nil {
			t.Errorf("thaw the device: %v\n%s", err, out)
		}
	})
	o.do(o.ctx, "operate/drives.md", "Add a drive")
	o.awaitAdmin(`localsnap drive list --json | grep -A20 m3:2 | grep '"Replicas": [1-9]'; localsnap copyset list --wait`)

	// Large writes make the journal roll and the garbage collector run, which a thread that is stuck in a raw system call would block.
	const load = `for size in 4k 64k 1M 4k; do for at in $(seq 0 16 1023); do echo "write -P 7 ${at}M $size"; echo "read -P 7 ${at}M $size"; done; done |
		timeout 60 qemu-io -f raw 'nbd+unix:////disk?socket=/run/localsnap-gateway/nbd.sock' >io.log`
	o.on(o.ctx, "10.0.0.3", load)
	// This client has more reads in flight than the device's queue holds. It must finish while the device hangs.
	o.on(o.ctx, "10.0.0.3", `localsnap volume create /deep 256M
		deep='fio --name=deep --thread --ioengine=nbd --uri=nbd+unix:////deep?socket=/run/localsnap-gateway/nbd.sock --size=256M'
		$deep --rw=write --bs=1M --iodepth=4 >/dev/null
		(status=0; timeout -k 1 30 $deep --rw=randrw --rwmixread=95 --bs=4k --iodepth=512 --time_based --runtime=8 || status=$?; echo $status >deep.status) >deep.log 2>&1 &
		sleep 2
		find /var/lib/localsnap -name slots -exec dd if={} iflag=nocache count=0 status=none \;`) // cached reads would not reach the device
	o.handle(`fsfreeze -f "$LAB/outer"`)
	o.on(o.ctx, "10.0.0.3", `until [ -s deep.status ]; do sleep 0.2; done; cat deep.log; grep -x 0 deep.status`)
	for len(o.findings("drive m3:2")) == 0 {
		o.on(o.ctx, "10.0.0.3", load)
	}
	o.on(o.ctx, "10.0.0.3", "for round in 1 2 3 4; do "+load+"; done")
	o.on(o.ctx, "10.0.0.3", "localsnap drive list | grep '^m3:1 .* ok '; localsnap cluster status | grep 'One more server may fail'")

	o.handle(`fsfreeze -u "$LAB/outer"`)
	o.on(o.ctx, "10.0.0.3", load)
}
