package cluster

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// A member that disagrees with the others cannot know which side is right. Its error therefore offers
// both ways out, and says what each one discards.
const waysOut = "Its directory has been preserved. " +
	"To continue with the other servers, run localsnap cluster remove-dead and rejoin this server with an empty directory. " +
	"That discards the changes that only this server has, even those that it has acknowledged as the leader. " +
	"To continue from this server instead, stop the others and run localsnap cluster restore. " +
	"That discards the changes that only the others have, including all since this server stopped"

// A disagreement is the fatal error of such a member.
type disagreement string

func (d disagreement) Error() string { return string(d) }

// forgotten returns the fatal error of a member that has applied an entry which the leader lacks.
func forgotten(entry uint64) error {
	return disagreement(fmt.Sprintf("the other servers lack log entry %d, which this server has applied. Either they have lost acknowledged changes, "+
		"for example because one was started from an old copy of its directory, or the entry was never committed. "+
		"This server cannot tell which. %s", entry, waysOut))
}

// different returns the fatal error of a member whose state differs from the majority's.
func different(entry uint64) error {
	return disagreement(fmt.Sprintf("the state of this server differs from that of the majority at or before log entry %d. "+
		"A faulty disk or memory can cause that, and so could versions up to 0.6.0. "+
		"This server cannot tell which state is right. %s", entry, waysOut))
}

// The errors that versions up to 0.6.0 stored under keyEnded. Their advice took one side for the right one.
var (
	oldForgotten = regexp.MustCompile(`^the other servers have lost acknowledged changes .* they lack log entry (\d+)\.`)
	oldDifferent = regexp.MustCompile(`^the state of this server differs from that of the majority at log entry (\d+):`)
)

// storedError returns the error that has stopped a member permanently, with this version's advice.
func storedError(text string) error {
	for old, current := range map[*regexp.Regexp]func(uint64) error{oldForgotten: forgotten, oldDifferent: different} {
		if match := old.FindStringSubmatch(text); match != nil {
			entry, _ := strconv.ParseUint(match[1], 10, 64) // an older version has printed it from a uint64
			return current(entry)
		}
	}
	if strings.HasSuffix(text, waysOut) {
		return disagreement(text)
	}
	return errors.New(text)
}
