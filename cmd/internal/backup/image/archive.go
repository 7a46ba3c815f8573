package image

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"regexp"
	"slices"
	"strings"
)

// errOtherDisk means that an import would silently omit a disk of an archive.
var errOtherDisk = errors.New("extract the files with tar -xf, join any chunks with cat, and import each disk")

// isTar reports whether a file starts with the header of a tar archive. The oldest format has only a checksum.
func isTar(start []byte) bool {
	if hasMagic(start, 257, "ustar") {
		return true
	}
	_, err := tar.NewReader(bytes.NewReader(start)).Next()
	return err == nil
}

// untar returns the only disk in an archive, such as an OVA.
func untar(ctx context.Context, name string, packed io.Reader, note func(string)) (io.Reader, string, error) {
	a := &archive{ctx: ctx, packed: packed, entries: tar.NewReader(packed), isOVA: extension(name) == ".ova"}
	var err error
	a.disk, err = a.nextDisk()
	if err == io.EOF {
		err = fmt.Errorf("the archive has no file that ends in %s: extract the image from it", strings.Join(diskExtensions, ", "))
	}
	if err != nil {
		return nil, "", err
	}

	// Hashing is slow, so it is omitted for a raw disk, which may be huge and sparse, unless a manifest is likely.
	mayGetManifest := a.manifest == nil && (a.isOVA || FormatOf(uncompressedName(a.disk)) != Raw)
	a.digests = newDigests(a.manifest.of(a.disk), mayGetManifest)
	note(fmt.Sprintf("the disk is the archive's file %q", a.disk))
	return a, a.disk, nil
}

// archive reads a disk from a tar archive, and then checks the rest of the archive.
type archive struct {
	ctx      context.Context // of the import
	packed   io.Reader
	entries  *tar.Reader
	isOVA    bool
	manifest manifest // nil until it is found
	disk     string
	digests  digests // of the disk
}

// nextDisk advances to the next entry that is named like a supported disk. It fails at any other disk.
func (a *archive) nextDisk() (string, error) {
	for {
		entry, err := a.entries.Next()
		if err != nil {
			return "", err
		}
		attributes := strings.HasPrefix(path.Base(entry.Name), "._") // as macOS adds them
		if entry.Size == 0 || attributes {
			continue
		}
		if slices.Contains(diskExtensions, extension(uncompressedName(entry.Name))) {
			return entry.Name, nil
		}
		if err := a.skip(entry); err != nil {
			return "", err
		}
	}
}

// memberSample is the number of bytes that are read of a skipped file. It holds a manifest, or a block of bzip2.
const memberSample = 1 << 20

// skip checks that the current entry is no disk, and records it if it is a manifest.
func (a *archive) skip(entry *tar.Header) error {
	start, err := io.ReadAll(io.LimitReader(a.entries, memberSample))
	if err != nil {
		return err
	}

	switch extension(entry.Name) {
	case ".ovf":
		a.isOVA = true
	case ".mf":
		a.manifest = append(a.manifest, parseManifest(start)...)
	}
	if looksLikeDisk(a.ctx, entry.Name, start) || isOpaqueDisk(entry, start) {
		return fmt.Errorf("the archive's file %q looks like a disk, or a chunk of one, but cannot be imported from there: %w", entry.Name, errOtherDisk)
	}
	return nil
}

func (a *archive) Read(p []byte) (int, error) {
	n, err := a.entries.Read(p)
	a.digests.add(p[:n])
	if err != io.EOF {
		return n, err
	}

	other, err := a.nextDisk()
	if err == nil {
		return n, fmt.Errorf("the archive has several disks, %q and %q: %w", a.disk, other, errOtherDisk)
	}
	if err != io.EOF {
		return n, err
	}
	if _, err := io.Copy(io.Discard, a.packed); err != nil { // a compressed file has its checksum at the end
		return n, err
	}
	if err := a.digests.check(a.manifest.of(a.disk)); err != nil {
		return n, err
	}
	return n, io.EOF
}

var (
	// diskName matches the name of a disk in any format, also if it is packed, encrypted or split into chunks.
	diskName = regexp.MustCompile(`(?i)\.(raw|img|qcow2?|vmdk|a?vhdx?|vdi|qed|hd[ds]|dd|di?sk|e01|asif|vma)` +
		`(\.(\d+|a[a-z]|part\d*|gz|xz|zst|bz2|lz[4o]?|zip|7z|age|gpg|enc))*$`)
	// otherMedia are the extensions of a virtual machine's CDs, floppies and firmware variables.
	otherMedia = []string{".iso", ".flp", ".nvram", ".fd"}
)

// looksLikeDisk reports whether the name or the first bytes of a file are those of a disk, which may be packed.
func looksLikeDisk(ctx context.Context, name string, start []byte) bool {
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	for range maxLayers {
		if slices.Contains(otherMedia, extension(uncompressedName(name))) {
			return false
		}
		found := signatureOf(start)
		switch {
		case diskName.MatchString(name), found.format != "", found.isDisk:
			return true
		case found.unpack == nil:
			return layoutOf(start).name != "" && !hasMagic(start, isoOffset, isoMagic)
		case isTar(start):
			return listsDisk(start)
		}

		content, inner, err := found.unpack(ctx, name, bytes.NewReader(start), func(string) {})
		if err != nil {
			return false
		}
		name = inner
		start, _ = io.ReadAll(io.LimitReader(content, memberSample)) // the sample may end before the stream does
	}
	return false
}

// listsDisk reports whether the start of a tar archive has an entry that is named like a disk.
func listsDisk(start []byte) bool {
	entries := tar.NewReader(bytes.NewReader(start))
	for {
		entry, err := entries.Next()
		if err != nil {
			return false
		}
		if diskName.MatchString(entry.Name) {
			return true
		}
	}
}

// isOpaqueDisk reports whether a file may be a raw disk with unknown content: it has many whole sectors, and neither
// its name nor its first bytes say what else it is.
func isOpaqueDisk(entry *tar.Header, start []byte) bool {
	unnamed := slices.Contains([]string{"", ".bin"}, extension(entry.Name))
	diskSized := entry.Size >= 1<<20 && entry.Size%sectorSize == 0
	isKernel, isFirmware := hasMagic(start, 514, "HdrS"), hasMagic(start, 40, "_FVH")
	isKnown := signatureOf(start).magic != "" || isText(start) || hasMagic(start, isoOffset, isoMagic) || isKernel || isFirmware
	return unnamed && diskSized && !isKnown
}
