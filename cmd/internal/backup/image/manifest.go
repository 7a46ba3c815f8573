package image

import (
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"fmt"
	"hash"
	"path"
	"regexp"
	"slices"
	"strings"
)

// A manifest has the digests of an OVA's files. It can precede or follow the disk in the archive.
type manifest []digest

type digest struct{ file, algorithm, value string }

// manifestLine matches a line such as "SHA256(disk.vmdk)= 3f2a...". OpenSSL 3 writes SHA2-256 instead.
var manifestLine = regexp.MustCompile(`(?i)SHA(?:2?-)?(1|256|512) *\((.+)\) *= *([0-9a-f]+)`)

var algorithms = map[string]func() hash.Hash{"SHA1": sha1.New, "SHA256": sha256.New, "SHA512": sha512.New}

func parseManifest(text []byte) (m manifest) {
	for _, line := range manifestLine.FindAllStringSubmatch(string(text), -1) {
		m = append(m, digest{file: line[2], algorithm: "SHA" + line[1], value: strings.ToLower(line[3])})
	}
	return m
}

// of returns the digests of a file.
func (m manifest) of(file string) manifest {
	return slices.DeleteFunc(slices.Clone(m), func(d digest) bool { return path.Base(d.file) != path.Base(file) })
}

// digests hashes a file while it is read, by algorithm.
type digests map[string]hash.Hash

// newDigests starts the hashes that a file's known digests need. If all is set, it starts every one that a manifest may use.
func newDigests(known manifest, all bool) digests {
	started := make(digests)
	for algorithm, start := range algorithms {
		if all || slices.ContainsFunc(known, func(d digest) bool { return d.algorithm == algorithm }) {
			started[algorithm] = start()
		}
	}
	return started
}

func (d digests) add(p []byte) {
	for _, h := range d {
		h.Write(p)
	}
}

// check compares the file with its digests.
func (d digests) check(want manifest) error {
	for _, w := range want {
		h := d[w.algorithm]
		if h == nil {
			return fmt.Errorf("the manifest follows the disk %q, which was therefore not checked: name the archive .ova", w.file)
		}
		if hex.EncodeToString(h.Sum(nil)) != w.value {
			return fmt.Errorf("the disk %q does not match its %s digest in the manifest: download the archive again", w.file, w.algorithm)
		}
	}
	return nil
}
