package drivesetup

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
)

const (
	mkfs = `mkfs.ext4 -q -T largefile4 -O ^has_journal -L mine "$1"; `
	// partition writes an MBR with one partition.
	partition = `printf '\0\0\2\0\203\0\0\0\0\10\0\0\0\0\1\0' | dd of="$1" bs=1 seek=446 conv=notrunc status=none
		printf '\125\252' | dd of="$1" bs=1 seek=510 conv=notrunc,fsync status=none`
)

// A device that is in use or has data stays byte-identical, whether it is to be added or to replace a drive.
func TestRefusedDeviceIsUntouched(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, image, script string
		open                int // flags with which the test holds the device open, if not 0
		want                string
		wipeable            bool
	}{
		{name: "ext4", script: mkfs, want: `it has ext4 "mine"`, wipeable: true},
		{name: "xfs", script: `mkfs.xfs -q "$1"`, want: "it has xfs", wipeable: true},
		{name: "swap", script: `mkswap -q "$1"`, want: "it has swap", wipeable: true},
		{name: "partitioned", script: partition, want: "dos partition table", wipeable: true},
		{name: "raw data", script: `echo data | dd of="$1" bs=4k seek=9 conv=notrunc,fsync status=none`, want: "without a known signature", wipeable: true},
		{name: "data at the end", script: `echo data | dd of="$1" bs=1M seek=1299 conv=notrunc,fsync status=none`, want: "without a known signature", wipeable: true},
		{name: "mounted", script: mkfs + `mount -o ro "$1" mnt`, want: "is mounted at"},
		{name: "in fstab", script: mkfs + `echo "LABEL=mine /srv ext4" >etc/fstab`, want: "is listed in"},
		{name: "held", open: os.O_RDWR | os.O_EXCL, want: "is in use"},
		{name: "open", open: os.O_RDWR, want: "is open in process"},
		{name: "below a loop device", want: "is part of /dev/loop"},
		{name: "attached", image: "run/localsnap/disks/id/volume", want: "attached volume"},
		{name: "small", script: `truncate -s 1G image; losetup -c "$1"`, want: "needs at least"},
		{name: "unidentified store", script: `mkdir files; echo LSSTORE >files/format; mkfs.ext4 -q -T largefile4 -O ^has_journal -d files "$1"`, want: "cannot tell"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t)
			image := r.image(max(c.image, "image"))
			device := r.plug(image)
			r.sh(c.script, device)
			if c.name == "below a loop device" {
				r.plug(device)
			}
			if c.open != 0 {
				f, err := os.OpenFile(device, c.open, 0)
				if err != nil {
					t.Fatal(err)
				}
				defer f.Close()
			}
			before := r.digest(image)
			old := r.table.Append(drives.Record{Dir: "/old", Store: "old"})
			r.refuses(Request{Path: device}, c.want)
			wipe := Request{Path: device, Wipe: true, Replaces: old}
			if !c.wipeable {
				r.refuses(wipe, c.want)
			} else if p, err := r.plan(wipe); err != nil || p.Action != Erase || p.Same {
				t.Errorf("with wipe: %#v, %v", p, err)
			}
			r.sh(`sync "$1"`, device)
			if r.digest(image) != before {
				t.Error("the device has changed")
			}
		})
	}
}

// A device is formatted once. After its removal, its store is erased only on request.
func TestLifeOfDevice(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	device := r.plug(r.image("image"))
	first := r.add(Request{Path: device}, Create)
	if again := r.add(Request{Path: device, Wipe: true}, Keep); again != first {
		t.Errorf("first: %+v, again: %+v", first, again)
	}
	r.unmountAll()
	if back := r.add(Request{Path: device}, Keep); back != first || !mounted(first.Dir) {
		t.Errorf("first: %+v, after it was missing: %+v", first, back)
	}

	r.refuses(Request{Path: device, Replaces: &first}, "repeat with --wipe")
	r.sh(`echo damage >"$1/format"`, first.Dir)
	replace := Request{Path: device, Wipe: true, Replaces: &first}
	if p, err := r.plan(replace); err != nil || !p.Same || len(p.Stores) != 1 || p.Stores[0].ID != first.Store {
		t.Fatalf("the cluster would not be asked about the old store: %#v, %v", p, err)
	}
	second := r.add(replace, Erase)
	if repeated := r.add(replace, Keep); repeated != second || second.Number != 2 || second.Store == first.Store || mounted(first.Dir) {
		t.Errorf("first: %+v, second: %+v, repeated: %+v", first, second, repeated)
	}

	r.remove(second)
	r.refuses(Request{Path: device}, "drive 2, which was removed")
	r.add(Request{Path: device, Wipe: true}, Erase)
	if entries, err := r.entries(); err != nil || len(entries) != 1 {
		t.Errorf("entries: %v, %v", entries, err)
	}
}

// The store of another machine is recognized without a write, and adopted for this machine's user.
func TestAdoption(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"mkfs.ext4 -q -T largefile", "mkfs.xfs -q"} {
		r := newRig(t)
		image := r.image("image")
		device := r.plug(image)
		r.sh(format+` "$1"; mount "$1" mnt; chown 1234:1234 data/node`, device)
		id := r.openStore(filepath.Join(r.dir, "mnt"))
		r.unmountAll()
		before := r.digest(image)
		if p, err := r.plan(Request{Path: device, Wipe: true}); err != nil || len(p.Stores) != 1 || r.digest(image) != before {
			t.Fatalf("%s: the device has changed, or the store was overlooked: %#v, %v", format, p, err)
		}
		adopted := r.add(Request{Path: device}, Adopt)
		if owner := r.sh(`stat -c %u "$1/format"`, adopted.Dir); adopted.Store != id || owner != "1234" {
			t.Errorf("%s: adopted %+v with owner %s", format, adopted, owner)
		}
	}
}

// A device that gets data while the operator is asked is not formatted.
func TestDeviceIsCheckedAgain(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	image := r.image("image")
	device := r.plug(image)
	p, err := r.plan(Request{Path: device})
	if err != nil {
		t.Fatal(err)
	}
	r.sh(mkfs, device)
	before := r.digest(image)
	if _, err := p.Apply(t.Context(), io.Discard); err == nil || r.digest(image) != before {
		t.Errorf("the device has changed, or Apply = %v", err)
	}
}

// A command that dies at any step can be repeated, and then needs no --wipe for its own leftovers.
func TestInterruptedAdd(t *testing.T) {
	for step, script := range map[string]string{
		"before mkfs":  "exit 1",
		"within mkfs":  `for device; do :; done; echo inodes | dd of="$device" bs=4k seek=9 conv=notrunc,fsync; exit 1`,
		"after mkfs":   `PATH=/usr/sbin:/sbin mkfs.ext4 "$@"; exit 1`,
		"after mount":  `PATH=/usr/sbin:/sbin mkfs.ext4 "$@"`,
		"after reboot": `PATH=/usr/sbin:/sbin mkfs.ext4 "$@"`,
	} {
		t.Run(step, func(t *testing.T) {
			r := newRig(t)
			device, other := r.plug(r.image("image")), r.plug(r.image("other"))
			r.sh(`mkdir bin; printf '#!/bin/sh\n%s\n' "$1" >bin/mkfs.ext4; chmod +x bin/*; echo data | dd of="$2" conv=fsync status=none`, script, other)
			t.Setenv("PATH", filepath.Join(r.dir, "bin")+":"+os.Getenv("PATH"))
			p, err := r.plan(Request{Path: device})
			if err != nil {
				t.Fatal(err)
			}
			if _, err := p.Apply(t.Context(), io.Discard); (err != nil) != strings.HasSuffix(script, "exit 1") {
				t.Fatalf("Apply = %v", err)
			}
			if step == "after reboot" {
				r.unmountAll()
			}
			r.sh("rm bin/*")
			r.refuses(Request{Path: other}, "not blank")
			r.add(Request{Path: device}, Create)
			if entries, err := r.entries(); err != nil || len(entries) != 1 || entries[0].Formatting != "" {
				t.Errorf("entries: %v, %v", entries, err)
			}
		})
	}
}

// Only a store is ever erased in a directory.
func TestDirectory(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.sh("mkdir -p empty home/ann data/chunkserver2/inner data/chunkserver3; touch file")
	path := func(name string) string { return filepath.Join(r.dir, name) }
	inPlace := r.add(Request{Path: path("data/chunkserver3")}, Create)
	bound := r.add(Request{Path: path("empty")}, Create)
	if inPlace.Dir != path("data/chunkserver3") || mounted(inPlace.Dir) || !mounted(bound.Dir) {
		t.Errorf("in place: %+v, bound: %+v", inPlace, bound)
	}
	for name, want := range map[string]string{
		"home": "and no store", "absent": "existing directory", "file": "neither", "data/node": "something else", ".": "mounted below",
		"empty/journal": "conflicts with", "data/chunkserver3/journal": "inside drive 1",
	} {
		r.refuses(Request{Path: path(name), Wipe: true}, want)
	}

	r.remove(inPlace)
	unlock, err := vfs.Dir(inPlace.Dir).Lock(lockFile)
	if err != nil {
		t.Fatal(err)
	}
	r.refuses(Request{Path: inPlace.Dir, Wipe: true}, "a chunkserver runs")
	unlock()
	if refilled := r.add(Request{Path: path("empty"), Wipe: true, Replaces: &bound}, Erase); refilled.Store == bound.Store {
		t.Error("the old store remains")
	}
}
