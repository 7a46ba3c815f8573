package image

import (
	"bytes"
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// put is a shell function for the scripts: "put FILE OFFSET TEXT" writes the text, with the escapes of printf.
const put = `put() { printf "$3" | dd of="$1" bs=1 seek="$2" conv=notrunc status=none; }; PATH=$PATH:/usr/sbin:/sbin; `

// pipe is a shell function: "pipe NAME FILE" serves the file once through a named pipe.
const pipe = `pipe() { mkfifo "$1"; timeout 60 cp "$2" "$1" >/dev/null 2>&1 & }; `

func (w workshop) wantRefusal(t *testing.T, name string, texts ...string) {
	t.Helper()
	_, err := w.load(t, name)
	for _, text := range texts {
		if err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("%s: %v, want %q", name, err, text)
		}
	}
}

// wantDisk checks that a file imports as disk.raw, and returns the notes.
func (w workshop) wantDisk(t *testing.T, name string, format Format) string {
	t.Helper()
	in, err := Open(t.Context(), filepath.Join(w.dir, name), Options{Format: format})
	check(t, err)
	defer in.Close()
	to := newVolume(t, blockSize+in.Size)
	check(t, in.CopyTo(t.Context(), to, new(Progress)))
	if got, err := os.ReadFile(to.file.Name()); err != nil || !bytes.HasPrefix(got, w.disk) || in.Size != int64(len(w.disk)) {
		t.Errorf("%s imports as %d other bytes (error: %v)", name, in.Size, err)
	}
	return strings.Join(in.Notes(), "\n")
}

// Each refusal names --format raw, which overrides it.
func TestNoDiskIsRefused(t *testing.T) {
	t.Parallel()
	w := newWorkshop(t)
	for _, c := range []struct{ name, script, want string }{
		{"reply.img", `echo '{"Code":"-8"}' >reply.img`, "is text"},
		{"latin.raw", `printf 'Acc\350s refus\351' >latin.raw`, "is text"},
		{"wide.img", `printf '\377\376N\0o\0t\0' >wide.img`, "is text"},
		{"reply.img.gz", "echo Not Found | gzip >reply.img.gz", "unpack it"},
		{"reply.vhd", "echo Not Found >reply.vhd", "is text"},
		{"e01.img", `cp disk.raw e01.img; put e01.img 0 'EVF\t\r\n\377\0'`, "E01"},
		{"salted.raw", "cp disk.raw salted.raw; put salted.raw 0 Salted__", "openssl"},
		{"dmg.img", `cp disk.raw dmg.img; put dmg.img 261632 'koly\0\0\0\4'`, "DMG"},
		{"noise", "cp disk.raw noise", "no known partition table"},
		{"noise.gz", "gzip -k noise", "no known partition table"},
		{"qcow2.raw", "to qcow2 qcow2.raw", "--format qcow2"},
		{"qcow2.raw.gz", "gzip -k qcow2.raw", "--format qcow2"},
		{"gzip.raw", "gzip <disk.raw >gzip.raw", "is ambiguous"},
		{"fixed.raw", "to vpc fixed.raw -o subformat=fixed,force_size=on", "--format vhd"},
		{"fixed.raw.gz", "gzip -k fixed.raw", "--format vhd"},
	} {
		w.run(t, put+c.script)
		w.wantRefusal(t, c.name, c.want, "--format raw")
		in, err := Open(t.Context(), filepath.Join(w.dir, c.name), Options{Format: Raw})
		check(t, err)
		in.Close()
	}

	w.wantDisk(t, "qcow2.raw", Qcow2)
	w.wantDisk(t, "fixed.raw", VHD)
	w.run(t, pipe+"pipe any disk.raw; pipe text reply.img")
	w.wantDisk(t, "any", "")
	w.wantRefusal(t, "text", "is text")
}

// The format raw describes the disk, and not its packing. Only a pipe or another name gives the packed bytes.
func TestPackedRawDisk(t *testing.T) {
	t.Parallel()
	w := newWorkshop(t)
	w.run(t, pipe+"gzip -k disk.raw; xz -0k disk.raw; zstd -q disk.raw; tar -czf disk.tar.gz disk.raw; pipe pipe.gz disk.raw.gz; "+
		"cp disk.raw plain.gz; cp disk.raw.gz guest.raw; gzip -k guest.raw; printf '\\4\\42\\115\\30' >disk.raw.lz4")
	for _, name := range []string{"disk.raw.gz", "disk.raw.xz", "disk.raw.zst", "disk.tar.gz", "plain.gz"} {
		w.wantDisk(t, name, Raw)
	}

	if _, err := Open(t.Context(), filepath.Join(w.dir, "disk.raw.lz4"), Options{Format: Raw}); err == nil || !strings.Contains(err.Error(), "lz4 -d") {
		t.Errorf("an unsupported compression: %v", err)
	}

	var err error
	w.disk, err = os.ReadFile(filepath.Join(w.dir, "disk.raw.gz"))
	check(t, err)
	for _, name := range []string{"pipe.gz", "guest.raw", "guest.raw.gz"} {
		in, err := Open(t.Context(), filepath.Join(w.dir, name), Options{Format: Raw})
		check(t, err)
		defer in.Close()
		if !bytes.HasPrefix(w.disk, in.header) {
			t.Errorf("%s does not import as the compressed bytes", name)
		}
	}
}

// A raw disk imports under any name, but only if it is complete, also from a pipe or a compressed file.
func TestTruncatedRawDisk(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"mbr":         `put whole 446 '\200\0\0\0\203\0\0\0\0\10\0\0\0\30\0\0'; put whole 510 '\125\252'`,
		"gpt":         `put whole 450 '\356\0\0\0\1\0\0\0\377\377\377\377'; put whole 510 '\125\252EFI PART'; put whole 544 '\377\37'`,
		"gpt of 4096": `put whole 4096 'EFI PART'; put whole 4128 '\377\3'`,
		"mkfs.ext4":   "mkfs.ext4 -q whole",
		"mkswap":      "mkswap -q whole",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if strings.HasPrefix(name, "mk") {
				testneed.Programs(t, name)
			}
			w := newWorkshop(t)
			w.run(t, put+pipe+"truncate -s 4M whole; "+script+"; head -c -512 whole >cut.img; gzip -k whole cut.img; pipe cut cut.img")
			for _, name := range []string{"whole", "whole.gz"} {
				if _, err := w.load(t, name); err != nil {
					t.Error(err)
				}
			}
			for _, name := range []string{"cut.img", "cut.img.gz", "cut"} {
				w.wantRefusal(t, name, "is incomplete", "--allow-truncated")
			}

			w.run(t, pipe+"pipe rawpipe cut.img")
			for _, name := range []string{"cut.img", "cut.img.gz", "rawpipe"} {
				in, err := Open(t.Context(), filepath.Join(w.dir, name), Options{Format: Raw})
				if err == nil {
					err = in.CopyTo(t.Context(), newVolume(t, blockSize+in.Size), new(Progress))
					in.Close()
				}
				if err == nil || !strings.Contains(err.Error(), "is incomplete") {
					t.Errorf("%s with the format raw: %v", name, err)
				}
			}

			in, err := Open(t.Context(), filepath.Join(w.dir, "cut.img"), Options{AllowTruncated: true})
			check(t, err)
			defer in.Close()
			if notes := in.Notes(); len(notes) != 1 || !strings.Contains(notes[0], "is incomplete") {
				t.Errorf("with AllowTruncated, the notes are %q", notes)
			}
		})
	}
}

// VMware writes the tables of a stream-optimized VMDK after the data.
func TestVMDKWithoutItsTables(t *testing.T) {
	t.Parallel()
	w := newWorkshop(t)
	w.run(t, "to vmdk a.vmdk -o subformat=streamOptimized")
	file := filepath.Join(w.dir, "a.vmdk")
	image, err := os.ReadFile(file)
	check(t, err)

	// Move the directory to the end.
	image = append(image, make([]byte, -len(image)&(sectorSize-1))...)
	directory := image[binary.LittleEndian.Uint64(image[56:])*sectorSize:][:sectorSize]
	binary.LittleEndian.PutUint64(image[56:], uint64(len(image)/sectorSize))
	check(t, os.WriteFile(file, append(image, directory...), 0o600))
	w.wantDisk(t, "a.vmdk", "")

	check(t, os.Truncate(file, int64(len(image))))
	w.run(t, "gzip -k a.vmdk")
	w.wantRefusal(t, "a.vmdk", "past the end")
	w.wantRefusal(t, "a.vmdk.gz", "past the end")
}

func TestArchiveMembers(t *testing.T) {
	t.Parallel()
	w := newWorkshop(t)
	w.run(t, put+`to vmdk a.vmdk; echo '<?xml' >a.ovf
		truncate -s 1M fs opaque; put fs 0 'XFSB\0\0\20\0\0\0\0\0\0\0\1\0'; gzip -k fs; xz -0k fs; tar -czf inner.tgz disk.raw
		to vdi b.vdi; to qcow2 3f2a; cp b.vdi other; cp disk.raw b.vmdk.000000001
		cp fs cd.iso; cp fs vm.nvram; cp fs seed; put seed 32768 '\1CD001'; echo text >a.vmdk.sha256; seq 9 | gzip >notes.gz`)

	for _, other := range []string{"b.vdi", "other", "3f2a", "b.vmdk.000000001", "fs", "fs.gz", "fs.xz", "inner.tgz", "opaque"} {
		w.run(t, "tar -cf before.ova "+other+" a.vmdk; tar -cf after.ova a.vmdk "+other)
		w.wantRefusal(t, "before.ova", other+`" looks like a disk`)
		w.wantRefusal(t, "after.ova", other+`" looks like a disk`)
	}

	w.run(t, "tar -cf media.ova a.ovf cd.iso seed a.vmdk vm.nvram a.vmdk.sha256 notes.gz")
	if notes := w.wantDisk(t, "media.ova", ""); !strings.Contains(notes, `"a.vmdk"`) {
		t.Errorf("the notes are %q", notes)
	}
}

func TestManifestOfOVA(t *testing.T) {
	t.Parallel()
	w := newWorkshop(t)
	for _, c := range []struct{ line, program, disk, order string }{
		{`SHA1(%s)= %s\n`, "sha1sum", "a.vmdk", "a.mf a.vmdk"},
		{`SHA256 (%s) = %s\r\n`, "sha256sum", "a.vmdk", "a.vmdk a.mf"},
		{`SHA2-512(%s)= %s`, "sha512sum", "disk.raw", "disk.raw a.mf"},
		{`SHA256(%s)= %s\n`, "sha256sum", "a.vmdk.gz", "a.mf a.vmdk.gz"},
	} {
		pack := func(content string) {
			w.run(t, "to vmdk a.vmdk; gzip -fk a.vmdk; printf '"+c.line+"' "+c.disk+" $("+c.program+" <"+content+" | cut -d' ' -f1) >a.mf; tar -cf a.ova "+c.order)
		}
		pack(c.disk)
		w.wantDisk(t, "a.ova", "")
		pack("/dev/null")
		w.wantRefusal(t, "a.ova", "does not match its SHA")
	}
}

func TestBytesAfterTheLastStream(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"gzip", "bzip2"} {
		t.Run(program, func(t *testing.T) {
			t.Parallel()
			testneed.Programs(t, program)
			w := newWorkshop(t)
			w.run(t, "head -c -999 disk.raw | "+program+" >one; tail -c 999 disk.raw | "+program+" >two")
			write := func(script string) { w.run(t, "{ "+script+"; } >a.img") }

			write("cat one two")
			if notes := w.wantDisk(t, "a.img", ""); notes != "" {
				t.Errorf("without a trailer, the notes are %q", notes)
			}
			for trailer, want := range map[string]string{"echo": " 1 bytes", "echo signature": " 10 bytes", "head -c 64K /dev/zero": " 65536 bytes"} {
				write("cat one two; " + trailer)
				if notes := w.wantDisk(t, "a.img", ""); !strings.Contains(notes, want) {
					t.Errorf("%s: the notes are %q", trailer, notes)
				}
			}
			for script, want := range map[string]string{
				"cat one two; head -c 65537 /dev/zero": "over 64 KiB",
				"cat one; echo; cat two":               "between two",
				"cat one; head -c 1 two":               "is incomplete",
				"cat one; head -c 2 two":               "is incomplete",
				"cat one; head -c -1 two":              "is incomplete",
				"cat one; head -c -3 two":              "is incomplete",
			} {
				write(script)
				w.wantRefusal(t, "a.img", want)
			}
		})
	}
}

func TestOutputNames(t *testing.T) {
	t.Parallel()
	for name, valid := range map[string]bool{
		"db": true, "-": true, "db.img": true, "db.2026-12-20": true, "db.zst.qcow2": true,
		"db.raw.age": false, "db.GPG": false, "db.qcow2.zst": false, "db.vdi": false, "db.tgz": false, "db.ova": false,
	} {
		if err := CheckOutputName(name); (err == nil) != valid {
			t.Errorf("%s: %v", name, err)
		}
	}
}
