package image

import (
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// headerSize is the number of bytes that hold the header of a format.
const headerSize = 512

// signature identifies a kind of file by its first bytes. One of format, unpack and problem is set.
type signature struct {
	offset int
	magic  string

	format  Format
	unpack  unpacker
	problem string // why the file is neither supported nor useful as a raw image

	isDisk bool // the file with the problem is a disk
}

const (
	gzipMagic       = "\x1f\x8b\x08"
	bzip2BlockMagic = "1AY&SY"
	xzMagic         = "\xfd7zXZ\x00"
	zstdMagic       = "\x28\xb5\x2f\xfd"
)

const (
	convertIt = " image: convert it with qemu-img convert -O qcow2"
	extractIt = " archive: extract the image from it"
	restoreIt = ": convert it to a raw image with the program that wrote it"
	isPGP     = "is encrypted: decrypt it with gpg -d"
)

var signatures = []signature{
	{magic: "QFI\xfb", format: Qcow2},
	{magic: "KDMV", format: VMDK},
	{magic: "COWD", format: VMDK},
	{magic: "# Disk DescriptorFile", format: VMDK},
	{magic: "conectix", format: VHD},
	{magic: "vhdxfile", format: VHDX},

	{magic: gzipMagic, unpack: gunzip},
	{magic: xzMagic, unpack: unxz},
	{magic: "\x5d\x00\x00", unpack: unxz}, // lzma
	{magic: zstdMagic, unpack: unzstd},
	{offset: 1, magic: "\x2a\x4d\x18", unpack: unzstd}, // a skippable frame, as pzstd writes
	{offset: 4, magic: bzip2BlockMagic, unpack: bunzip2},

	{magic: "\x04\x22\x4d\x18", problem: "is compressed: decompress it with lz4 -d"},
	{magic: "\x02\x21\x4c\x18", problem: "is compressed: decompress it with lz4 -d"},
	{magic: "LZIP", problem: "is compressed: decompress it with lzip -d"},
	{magic: "\x89LZO", problem: "is compressed: decompress it with lzop -d"},
	{magic: "\x1f\x9d", problem: "is compressed: decompress it with gzip -d"},
	{magic: "\xff\x06\x00\x00sNaPpY", problem: "is compressed with Snappy: decompress it"},

	{magic: "QED\x00", isDisk: true, problem: "is a QED" + convertIt},
	{offset: 64, magic: "\x7f\x10\xda\xbe", isDisk: true, problem: "is a VDI" + convertIt},
	{magic: "WithoutFreeSpace", isDisk: true, problem: "is a Parallels" + convertIt},
	{magic: "WithouFreSpacExt", isDisk: true, problem: "is a Parallels" + convertIt},
	{magic: "Bochs Virtual HD", isDisk: true, problem: "is a Bochs" + convertIt},
	{magic: "#!/bin/sh\n#V2.0 Format", isDisk: true, problem: "is a cloop" + convertIt},
	{magic: "\x3a\xff\x26\xed", isDisk: true, problem: "is an Android sparse image: convert it with simg2img"},
	{magic: "partclone-image", isDisk: true, problem: "is a Partclone image: convert it with partclone.restore"},
	{magic: "\x00ntfsclone-image", isDisk: true, problem: "is an ntfsclone image: convert it with ntfsclone --restore-image"},
	{magic: "EVF\t\r\n\xff\x00", isDisk: true, problem: "is an E01 image: convert it with ewfexport"},
	{magic: "EVF2\r\n\x81\x00", isDisk: true, problem: "is an Ex01 image: convert it with ewfexport"},
	{magic: "AFF10\r\n", isDisk: true, problem: "is an AFF image: convert it with affconvert -r"},
	{magic: "shdw", isDisk: true, problem: "is an ASIF image of macOS" + restoreIt},
	{magic: "sprs", isDisk: true, problem: "is a sparse image of macOS" + restoreIt},
	{magic: "encrcdsa", isDisk: true, problem: "is an encrypted image of macOS" + restoreIt},
	{magic: "PaRtImAgE-VoLuMe", isDisk: true, problem: "is a Partimage file" + restoreIt},
	{magic: "\xce\x24\xb9\xa2", isDisk: true, problem: "is an Acronis backup" + restoreIt},
	{magic: "rbd image v", isDisk: true, problem: "is an export of Ceph: repeat rbd export with --export-format 1"},
	{magic: "rbd diff v", isDisk: true, problem: "holds changes of a Ceph image: export the image with rbd export"},
	{offset: 8, magic: "\xac\xcb\xba\xf5\x02\x00\x00\x00", isDisk: true, problem: "is the output of zfs send: receive it, and import the volume's device"},

	{magic: "btrfs-stream\x00", problem: "is the output of btrfs send: receive it into a file system"},
	{magic: "xFSdump0", problem: "is the output of xfsdump: restore it into a file system"},
	{magic: "FsA0", problem: "is an FSArchiver file: restore it into a file system"},
	{magic: "MSCF\x00\x00\x00\x00", problem: "is a CAB" + extractIt},
	{magic: "xar!", problem: "is a XAR" + extractIt},
	{magic: "!<arch>\n", problem: "is an ar" + extractIt},
	{magic: "PK\x03\x04", problem: "is a zip" + extractIt},
	{magic: "7z\xbc\xaf\x27\x1c", problem: "is a 7z" + extractIt},
	{magic: "Rar!\x1a\x07", problem: "is a RAR" + extractIt},
	{magic: "VMA\x00", isDisk: true, problem: "is a Proxmox VMA" + extractIt},
	{magic: "MSWIM\x00", problem: "is a WIM" + extractIt},
	{magic: "07070", problem: "is a cpio" + extractIt},

	{magic: "age-encryption.org/", problem: "is encrypted: decrypt it with age -d"},
	{magic: "Salted__", problem: "is encrypted: decrypt it with openssl enc -d"},
	{magic: "\x8c\x0d\x04", problem: isPGP},     // with a passphrase
	{magic: "\x84\x5e\x03", problem: isPGP},     // for a Curve25519 key
	{magic: "\x85\x01\x0c\x03", problem: isPGP}, // for RSA keys of 2048, 3072 and 4096 bits
	{magic: "\x85\x01\x8c\x03", problem: isPGP},
	{magic: "\x85\x02\x0c\x03", problem: isPGP},

	{magic: "HTTP/", problem: "starts with the headers of an HTTP reply: download the image again without them"},
	{magic: "<?xml", problem: "is an XML document: give the disk image that it describes"},
	{magic: "<!DOCTYPE", problem: "is a web page: download the image again"},
	{magic: "<!doctype", problem: "is a web page: download the image again"},
	{magic: "<html", problem: "is a web page: download the image again"},
}

// The extensions of the disks in an archive, of the compressed files that are unpacked, and of other containers.
var (
	diskExtensions          = []string{".raw", ".img", ".qcow2", ".vmdk", ".vhd", ".vhdx"}
	compressedExtensions    = []string{".gz", ".xz", ".lzma", ".zst", ".bz2", ".gzip", ".zstd", ".bz", ".bzip2"}
	compressedTarExtensions = []string{".tgz", ".txz", ".tbz", ".tbz2", ".tzst"}
	containerExtensions     = []string{
		".ova", ".ovf", ".xva", ".box", ".vma", ".tar", ".zip", ".7z", ".rar", ".cab", ".cpio", ".wim",
		".z", ".lz4", ".lz", ".lzo", ".br", ".sz",
		".vdi", ".qed", ".qcow", ".avhd", ".avhdx", ".hds", ".dmg", ".asif", ".sparseimage", ".simg", ".e01", ".ex01", ".aff", ".vbk", ".tib", ".tibx",
		".age", ".gpg", ".pgp", ".asc", ".enc", ".aes",
	}
)

// flatExtent ends the name of a VMDK's file that has only the raw data.
const flatExtent = "-flat.vmdk"

// isContainer reports whether an extension names a compressed or encrypted file, an archive, or an unsupported image.
func isContainer(ext string) bool {
	return slices.Contains(slices.Concat(compressedExtensions, compressedTarExtensions, containerExtensions), ext)
}

func extension(name string) string { return strings.ToLower(filepath.Ext(name)) }

// uncompressedName returns the name of a compressed file's content.
func uncompressedName(name string) string {
	switch ext, stem := extension(name), strings.TrimSuffix(name, filepath.Ext(name)); {
	case slices.Contains(compressedTarExtensions, ext):
		return stem + ".tar"
	case slices.Contains(compressedExtensions, ext):
		return stem
	}
	return name
}

// signatureOf returns the signature that a file starts with, or the zero signature.
func signatureOf(start []byte) signature {
	if isTar(start) { // first, because it starts with any file name
		return signature{unpack: untar}
	}
	for _, s := range signatures {
		if hasMagic(start, s.offset, s.magic) {
			return s
		}
	}
	return signature{}
}

// detect returns the signature of a file. A raw image has none, so it also rejects a file whose name
// promises another format: that is unknown or damaged. The caller must look for the footer of a fixed VHD.
func detect(name string, header []byte) (signature, error) {
	switch s := signatureOf(header); {
	case s.problem != "":
		return s, errors.New(s.problem)
	case s.format != "" || s.unpack != nil:
		return s, nil
	}

	ext, format := extension(name), FormatOf(name)
	needsSignature := format != Raw && format != VHD && !strings.HasSuffix(name, flatExtent)
	if needsSignature || isContainer(ext) {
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
