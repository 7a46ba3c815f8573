package image

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// headerSize is the number of bytes from which a format is recognized.
const headerSize = 512

// signature identifies a kind of file by its first bytes. One of the last three fields is set.
type signature struct {
	offset int
	magic  string

	format  Format
	unpack  unpacker
	problem string // why the file is neither supported nor useful as a raw image
}

const (
	convertIt = " image: convert it with qemu-img convert -O qcow2"
	extractIt = " archive: extract the image from it"
)

var signatures = []signature{
	{offset: 257, magic: "ustar", unpack: untar}, // first, because it starts with any file name

	{magic: "QFI\xfb", format: Qcow2},
	{magic: "KDMV", format: VMDK},
	{magic: "COWD", format: VMDK},
	{magic: "# Disk DescriptorFile", format: VMDK},
	{magic: "conectix", format: VHD},
	{magic: "vhdxfile", format: VHDX},

	{magic: "\x1f\x8b\x08", unpack: gunzip},
	{magic: "\xfd7zXZ\x00", unpack: unxz},
	{magic: "\x5d\x00\x00", unpack: unxz}, // lzma
	{magic: "\x28\xb5\x2f\xfd", unpack: unzstd},
	{offset: 1, magic: "\x2a\x4d\x18", unpack: unzstd}, // a skippable frame, as pzstd writes
	{offset: 4, magic: "1AY&SY", unpack: bunzip2},

	{magic: "\x04\x22\x4d\x18", problem: "is compressed: decompress it with lz4 -d"},
	{magic: "\x02\x21\x4c\x18", problem: "is compressed: decompress it with lz4 -d"},
	{magic: "LZIP", problem: "is compressed: decompress it with lzip -d"},
	{magic: "\x89LZO", problem: "is compressed: decompress it with lzop -d"},
	{magic: "\x1f\x9d", problem: "is compressed: decompress it with gzip -d"},
	{magic: "QED\x00", problem: "is a QED" + convertIt},
	{offset: 64, magic: "\x7f\x10\xda\xbe", problem: "is a VDI" + convertIt},
	{magic: "WithoutFreeSpace", problem: "is a Parallels" + convertIt},
	{magic: "WithouFreSpacExt", problem: "is a Parallels" + convertIt},
	{magic: "Bochs Virtual HD", problem: "is a Bochs" + convertIt},
	{magic: "\x3a\xff\x26\xed", problem: "is an Android sparse image: convert it with simg2img"},
	{magic: "partclone-image", problem: "is a Partclone image: convert it with partclone.restore"},
	{magic: "PK\x03\x04", problem: "is a zip" + extractIt},
	{magic: "7z\xbc\xaf\x27\x1c", problem: "is a 7z" + extractIt},
	{magic: "Rar!\x1a\x07", problem: "is a RAR" + extractIt},
	{magic: "VMA\x00", problem: "is a Proxmox VMA" + extractIt},
	{magic: "MSWIM\x00", problem: "is a WIM" + extractIt},
	{magic: "07070", problem: "is a cpio" + extractIt},
	{magic: "age-encryption.org/", problem: "is encrypted: decrypt it with age -d"},
	{magic: "<?xml", problem: "is an XML document: give the disk image that it describes"},
	{magic: "<!DOCTYPE", problem: "is a web page: download the image again"},
	{magic: "<!doctype", problem: "is a web page: download the image again"},
	{magic: "<html", problem: "is a web page: download the image again"},
}

// The extensions of the disks in an archive, of the compressed files that are unpacked, and of other containers.
var (
	diskExtensions       = []string{".raw", ".img", ".qcow2", ".vmdk", ".vhd", ".vhdx"}
	compressedExtensions = []string{".gz", ".xz", ".lzma", ".zst", ".bz2"}
	containerExtensions  = []string{".ova", ".tar", ".tgz", ".zip", ".7z", ".rar", ".lz4", ".lz", ".lzo", ".br", ".sz", ".dmg", ".vdi", ".gpg", ".age"}
)

func extension(name string) string { return strings.ToLower(filepath.Ext(name)) }

// uncompressedName returns the name of a compressed file's content.
func uncompressedName(name string) string {
	if ext := extension(name); slices.Contains(compressedExtensions, ext) || ext == ".tgz" {
		return strings.TrimSuffix(name, filepath.Ext(name))
	}
	return name
}

// detect returns the signature of a file. A raw image has none, so it also rejects a file whose name
// promises another format: that is unknown or damaged. The caller must look for the footer of a fixed VHD.
func detect(name string, header []byte) (signature, error) {
	for _, s := range signatures {
		if !bytes.HasPrefix(header[min(s.offset, len(header)):], []byte(s.magic)) {
			continue
		}
		if s.problem != "" {
			return s, errors.New(s.problem)
		}
		return s, nil
	}
	ext := extension(name)
	flatExtent := strings.HasSuffix(name, "-flat.vmdk")
	if format := FormatOf(name); format != Raw && format != VHD && !flatExtent || slices.Contains(compressedExtensions, ext) || slices.Contains(containerExtensions, ext) {
		return signature{}, fmt.Errorf("is named %s, but its content has no supported format: download it again, or unpack it", ext)
	}
	return signature{format: Raw}, nil
}

// opensOtherFiles describes the references that qemu-img follows even to inspect an image. It returns
// "" if there are none. Backing files are not among them.
func opensOtherFiles(format Format, start []byte) string {
	var header [headerSize]byte
	copy(header[:], start)
	switch magic := string(header[:4]); format {
	case Qcow2:
		const externalData = 1 << 2 // an incompatible feature of version 3
		if binary.BigEndian.Uint32(header[4:]) >= 3 && binary.BigEndian.Uint64(header[72:])&externalData != 0 {
			return "it has an external data file"
		}
	case VMDK:
		// A sparse extent with a capacity of 0 only wraps a descriptor.
		if magic != "COWD" && (magic != "KDMV" || binary.LittleEndian.Uint64(header[12:]) == 0) {
			return "it is a descriptor of extent files"
		}
	}
	return ""
}
