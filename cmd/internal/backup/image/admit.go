package image

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Any bytes can be copied as a raw image, also an error reply, a foreign container or half a disk. So unless the
// caller has named the format, an import needs evidence that its input is a disk. Naming the format says nothing about
// the length, because a pipe can break at any time.

// refuse returns the error for a problem that --format raw overrides. The problem's text follows the image's name.
func (in *Input) refuse(problem error) error {
	if in.packed {
		return fmt.Errorf("the content of %s %w; to copy it unchanged, unpack it, and use --format raw", in.name, problem)
	}
	return fmt.Errorf("%s %w%s", in.name, problem, useRaw)
}

// namedRaw reports whether a name says that its file is a raw image. Files of any format are named .img.
func namedRaw(name string) bool {
	return extension(name) == ".raw" || strings.HasSuffix(name, flatExtent)
}

// presumedRaw reports whether the current layer is a raw disk by its name or type. A virtual machine can have written
// any bytes to such a disk, so a signature does not prove another format.
func (in *Input) presumedRaw() bool {
	return in.given == "" && (namedRaw(in.inner) || in.isDevice && !in.packed)
}

// isPackedByName reports whether both the name and the first bytes of the current layer say that it is compressed,
// encrypted or an archive. Such bytes are of no use as a disk, even if the caller has given the format Raw.
func (in *Input) isPackedByName() bool {
	hasName := in.packed || !in.isPipe && !in.isDevice
	found := signatureOf(in.header)
	startsPacked := found.unpack != nil || found.problem != "" && !found.isDisk
	return hasName && startsPacked && isContainer(extension(in.inner))
}

// ambiguity describes a presumed raw disk that has the signature of a container.
func ambiguity(found signature) error {
	const ambiguous = "is ambiguous: it should be a raw disk, but looks like "
	if found.unpack != nil {
		return errors.New(ambiguous + "a compressed file or an archive. To unpack it, give it the right extension, or send it through a pipe")
	}
	return fmt.Errorf(ambiguous+"a %s image. To convert it, use --format %[1]s", found.format)
}

// checkStart refuses an image without a signature, unless its first bytes, name or type show that it is a disk.
func (in *Input) checkStart() error {
	mayHaveAnyContent := namedRaw(in.inner) || slices.Contains([]string{".img", ".vhd"}, extension(in.inner)) || in.isDevice || in.isPipe
	switch {
	case in.given != "":
		return nil
	case isText(in.header):
		return in.refuse(errors.New("is text, and not a disk image: if it is an error reply, download the image again"))
	case !mayHaveAnyContent && layoutOf(in.header).name == "":
		return in.refuse(errors.New("has no supported format, and no known partition table or file system"))
	}
	return nil
}

// checkEnd refuses a raw image of in.Size bytes that is truncated, or may be a fixed VHD.
func (in *Input) checkEnd(hasFooter bool) error {
	if hasFooter && in.presumedRaw() {
		return in.refuse(ambiguity(signature{format: VHD}))
	}
	found := layoutOf(in.header)
	if hasFooter || found.size <= uint64(in.Size) { // a footer has the size of its disk
		return nil
	}

	problem := fmt.Sprintf("%s is incomplete: its %s spans %d bytes, but it ends after %d", in.name, found.name, found.size, in.Size)
	if in.allowTruncated {
		in.note(problem)
		return nil
	}
	return fmt.Errorf("%s. Download or copy it again; to import only this part, use --allow-truncated", problem)
}
