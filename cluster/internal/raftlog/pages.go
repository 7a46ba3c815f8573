package raftlog

import (
	"encoding/binary"
	"hash/crc32"
	"hash/fnv"
	"io"
	"math"

	"github.com/localsnap/localsnap/chunkserver/bolt"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A pageSet describes the pages that one commit uses.
type pageSet struct {
	root    uint64
	pages   []*page // by number; nil for a page that is not in use
	sum     uint64  // of the checksums of all pages; a page contains its own number
	commits uint64  // counts the calls of advance
}

type page struct {
	checksum uint32
	children []uint64
	keptBy   uint64 // the last value of pageSet.commits at which a new tree pointed to this page
}

// advance makes the set describe the next commit, and copies that commit's new pages to a file. It
// returns their number.
//
// A commit overwrites no page of the commit before it. A page that is already in the set is therefore
// unchanged, with all pages below it, and the work depends only on the size of the change.
func (s *pageSet) advance(next bolt.Tree, to io.WriterAt) (written int, err error) {
	s.commits++
	for uint64(len(s.pages)) < next.Pages {
		s.pages = append(s.pages, nil)
	}

	added := make(map[uint64]*page)
	err = next.Walk(s.keep, func(id uint64, content []byte, children []uint64) error {
		added[id] = &page{checksum: crc32.Checksum(content, castagnoli), children: children}
		_, err := to.WriteAt(content, offsetOf(next, id))
		return err
	})
	if err != nil {
		return 0, err
	}

	s.dropReplaced(s.root)
	s.root = next.Root
	for id, p := range added {
		s.pages[id] = p
		s.sum += uint64(p.checksum)
	}
	return len(added), nil
}

// keep reports whether a page is in the set, and if so marks it as part of the next commit.
func (s *pageSet) keep(id uint64) bool {
	known := id < uint64(len(s.pages)) && s.pages[id] != nil
	if known {
		s.pages[id].keptBy = s.commits
	}
	return known
}

// dropReplaced removes the pages from id downward that the next commit does not use.
func (s *pageSet) dropReplaced(id uint64) {
	p := s.pages[id]
	if p == nil || p.keptBy == s.commits {
		return
	}

	s.pages[id] = nil
	s.sum -= uint64(p.checksum)
	for _, child := range p.children {
		s.dropReplaced(child)
	}
}

// A metaPage is one of bbolt's first two pages. bbolt uses 80 bytes of it. The checksum of the commit's
// pages is stored in the same sector, so that the two change atomically:
//
//	256 u64 pageSet.sum, inverted while the log has a journal
//	264 u32 CRC-32C of all preceding bytes
//
// Versions up to 0.7.0 ignore these fields, and zero them with each commit. So they never leave an
// outdated checksum.
type metaPage []byte

const (
	sumOffset = 256
	crcOffset = sumOffset + 8
)

func readMeta(tree bolt.Tree) (metaPage, error) {
	meta := make(metaPage, tree.PageSize)
	_, err := tree.File.ReadAt(meta, offsetOf(tree, tree.Meta))
	return meta, err
}

func (m metaPage) setChecksum(sum uint64) {
	binary.BigEndian.PutUint64(m[sumOffset:], sum)
	binary.BigEndian.PutUint32(m[crcOffset:], crc32.Checksum(m[:crcOffset], castagnoli))
}

// checksum returns the checksum of the pages, unless it is absent or is itself corrupt.
func (m metaPage) checksum() (sum uint64, ok bool) {
	ok = binary.BigEndian.Uint32(m[crcOffset:]) == crc32.Checksum(m[:crcOffset], castagnoli)
	return binary.BigEndian.Uint64(m[sumOffset:]), ok
}

// dropFreelist makes bbolt compute the free pages itself. bbolt's tools store a list of them, which is
// neither copied nor verified here. Offset 48 has the page of that list; bolt.Check describes the others.
func (m metaPage) dropFreelist() {
	binary.LittleEndian.PutUint64(m[48:], math.MaxUint64)

	sum := fnv.New64a()
	sum.Write(m[16:72])
	binary.LittleEndian.PutUint64(m[72:], sum.Sum64())
}
