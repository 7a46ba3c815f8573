package raftlog

import (
	"errors"
	"io"
	"io/fs"
	"iter"
	"os"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"
)

// A journalImage is the content of a journal that a crash has left.
type journalImage struct {
	path       string
	content    []byte       // always journalSize bytes; zeros stand for what cannot be read
	short      bool         // the file has fewer bytes
	unreadable map[int]bool // by the offset of a block
}

func readJournal(path string) (journalImage, error) {
	f, err := os.Open(path)
	if err != nil {
		return journalImage{}, err
	}
	defer f.Close()
	return readImage(path, f)
}

// readImage skips bad sectors, because a torn write can leave them too.
func readImage(path string, from io.ReaderAt) (journalImage, error) {
	image := journalImage{path: path, content: make([]byte, journalSize), unreadable: make(map[int]bool)}
	if _, err := from.ReadAt(image.content, 0); err == nil {
		return image, nil
	}

	for at := 0; at < journalSize; at += blockSize {
		block := image.content[at : at+blockSize]
		switch _, err := from.ReadAt(block, int64(at)); {
		case err == io.EOF:
			image.short = true
		case isBadSector(err):
			image.unreadable[at] = true
			clear(block)
		case err != nil:
			return journalImage{}, err
		}
	}
	return image, nil
}

func isBadSector(err error) bool { return errors.Is(err, unix.EIO) || errors.Is(err, unix.ENODATA) }

// frames yields each intact copy of a frame of any generation, by its offset within its half.
func (image journalImage) frames() iter.Seq[frame] {
	return func(yield func(frame) bool) {
		for at := blockSize; at < halfSize; at += blockSize {
			for _, half := range halves {
				if f, ok := decodeFrame(image.content[half+at : half+halfSize]); ok && !yield(f) {
					return
				}
			}
		}
	}
}

// A replay is what a journal adds to raft.db.
type replay struct {
	entries   []*raft.Log
	badCopies int // of labels, and of frames that cannot have been torn
}

// replayJournal returns the entries of a generation that follow the index last.
func replayJournal(path string, generation, last uint64) (replay, error) {
	image, err := readJournal(path)
	if errors.Is(err, fs.ErrNotExist) {
		return replay{}, damagedJournal(path, "it is missing, and may have had the log's last entries")
	}
	if err != nil {
		return replay{}, err
	}
	return image.replay(generation, last)
}

func (image journalImage) replay(generation, last uint64) (r replay, err error) {
	if err := image.checkReadable(); err != nil {
		return replay{}, err
	}
	if r.badCopies, err = image.checkLabels(generation); err != nil {
		return replay{}, err
	}

	// The log never gets shorter within a generation. So raft.db has all frames up to last, which are left
	// from before a checkpoint.
	copies := make(map[uint64][]frame) // by first index
	for f := range image.frames() {
		if f.generation == generation && f.first() > last {
			copies[f.first()] = append(copies[f.first()], f)
		}
	}

	// A frame is written only after the flush of the one before it. So only the last one can be torn.
	for next := last + 1; len(copies) > 0; {
		found := copies[next]
		if len(found) == 0 {
			return replay{}, damagedJournal(image.path, "it has lost both copies of entry %d", next)
		}
		delete(copies, next)

		if complete := len(copies) > 0; complete {
			r.badCopies += len(halves) - len(found)
		}
		r.entries = append(r.entries, found[0].entries...)
		next += uint64(len(found[0].entries))
	}
	return r, nil
}

// checkReadable returns an error if more is missing from both halves than one torn frame explains.
func (image journalImage) checkReadable() error {
	if image.short {
		return damagedJournal(image.path, "it has shrunk")
	}

	missing := 0
	for at := 0; at < halfSize; at += blockSize {
		if image.unreadable[at] && image.unreadable[halfSize+at] {
			missing += blockSize
		}
	}
	if missing > maxFrameLen {
		return damagedJournal(image.path, "both copies of %d bytes are unreadable", missing)
	}
	return nil
}

// checkLabels returns an error unless the journal is the one to which a generation belongs.
func (image journalImage) checkLabels(generation uint64) (badCopies int, err error) {
	for _, half := range halves {
		first, intact := decodeLabel(image.content[half:])
		if !intact || generation < first || generation-first > maxGenerations {
			badCopies++
		}
	}
	if badCopies == len(halves) {
		return 0, damagedJournal(image.path, "both of its labels are corrupt, or belong to another log")
	}
	return badCopies, nil
}
