package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

type copysetCmd struct {
	access `embed:""`

	List   copysetList   `cmd:"" help:"List copysets and the state of their replicas."`
	Verify copysetVerify `cmd:"" help:"Check that the replicas of each copyset are identical."`

	AcceptLoss copysetAcceptLoss `cmd:"" help:"Continue from stale replicas after the only current ones were lost, or from older blocks after corruption."`
	Recreate   copysetRecreate   `cmd:"" help:"Recreate copysets whose only replicas were lost. Their data is gone."`
	Discard    copysetDiscard    `cmd:"" help:"Delete the replicas of copysets that restored metadata does not know."`
}

type copysetList struct {
	Wait        bool          `short:"w" help:"Wait until all replicas are in sync, and show progress. On a terminal, print only the result."`
	GiveUpAfter time.Duration `default:"5m" aliases:"progress-timeout" placeholder:"DURATION" help:"With --wait, exit with code 1 after this long without progress. Alias: --progress-timeout. Default: ${default}."`
}

func (*copysetList) Help() string {
	return `The primary, marked with *, orders the writes. It also serves the reads that a node cannot serve from its own replica.
For example, to wait for a resync:

  localsnap copyset list --wait`
}

func (c *copysetList) Run(ctx context.Context, a *access) error {
	if c.Wait {
		var before syncState
		changed := time.Now()
		poll := func(ctx context.Context) (percent int, done bool, err error) {
			s, err := a.syncState(ctx)
			if err != nil {
				return 0, false, err
			}
			if !reflect.DeepEqual(s, before) {
				before, changed = s, time.Now()
			}
			if !s.done() && time.Since(changed) >= c.GiveUpAfter {
				return 0, false, fmt.Errorf("no progress for %v: %s", c.GiveUpAfter, s.blockers())
			}
			return s.percent(), s.done(), nil
		}
		if err := a.follow(ctx, "replica resync", "copyset list", poll); err != nil {
			return err
		}
	}
	reply, err := get(ctx, a, a.api.ListCopysets, client.ListCopysetsRequest{})
	if err != nil {
		return err
	}
	return a.show(reply.Copysets, func(w io.Writer) error {
		if c.Wait && isTerminal(a.out) { // a script may read the table
			_, err := fmt.Fprintln(w, "all replicas are in sync")
			return err
		}
		return printCopysets(w, reply.Copysets)
	})
}

// syncState summarizes the resync progress of all replicas.
type syncState struct {
	good, members int            // replicas in sync, and in total
	moving        bool           // a copyset has other replicas than its pool requires
	away          []uint64       // disconnected chunkservers with replicas, whose state may be stale
	behind        map[uint64]int // number of out-of-sync replicas, by chunkserver
}

func (a *access) syncState(ctx context.Context) (s syncState, err error) {
	fleet, err := get(ctx, a, a.api.ListChunkservers, client.ListChunkserversRequest{})
	if err != nil {
		return s, err
	}
	reply, err := get(ctx, a, a.api.ListCopysets, client.ListCopysetsRequest{})
	if err != nil {
		return s, err
	}
	pools, err := a.pools(ctx)
	if err != nil {
		return s, err
	}
	s.moving = slices.ContainsFunc(pools, func(p client.Pool) bool { return unplaced(p) > 0 && !p.Unconfirmed && !p.Narrowed })
	for _, c := range fleet.Chunkservers {
		if c.Copysets > 0 && !c.Connected {
			s.away = append(s.away, c.ID)
		}
	}
	s.behind = make(map[uint64]int)
	for _, set := range reply.Copysets {
		s.moving = s.moving || len(set.Members) > set.ReplicaCount()
		for _, m := range set.Members {
			s.members++
			if m.State == client.MemberInSync {
				s.good++
			} else {
				s.behind[m.Chunkserver]++
			}
		}
	}
	return s, nil
}

func (s syncState) percent() int { return 100 * s.good / max(1, s.members) }

func (s syncState) done() bool {
	return s.members > 0 && s.good == s.members && len(s.away) == 0 && !s.moving
}

// blockers describes why s is not done.
func (s syncState) blockers() string {
	var reasons []string
	for _, id := range s.away {
		reasons = append(reasons, fmt.Sprintf("chunkserver %d is down", id))
	}
	for _, id := range slices.Sorted(maps.Keys(s.behind)) {
		if !slices.Contains(s.away, id) {
			reasons = append(reasons, fmt.Sprintf("%s on chunkserver %d %s not in sync", english.Plural(s.behind[id], "replica", ""), id, english.PluralWord(s.behind[id], "is", "are")))
		}
	}
	switch {
	case s.members == 0:
		return "no copysets exist yet: the cluster is waiting for its chunkservers"
	case len(reasons) == 0:
		return "replicas are being moved"
	}
	return strings.Join(reasons, ", ")
}

type copysetVerify struct{}

func (*copysetVerify) Help() string {
	return `Compares digests of the stored checksums. It does not read data blocks; localsnap store verify does. Replicas
under continuous writes cannot be compared. The exit code is 1 unless all replicas are identical. For example:

  localsnap copyset verify`
}

// errNotIdentical means that some replicas differ or could not be compared.
var errNotIdentical = errors.New("not all replicas are identical")

func (c *copysetVerify) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListCopysets, client.ListCopysetsRequest{Verify: true})
	if err != nil {
		return err
	}
	var failing []client.Copyset
	degraded := 0
	for _, set := range reply.Copysets {
		if set.Copies != client.CopiesIdentical {
			failing = append(failing, set)
		}
		for _, m := range set.Members {
			if m.State != client.MemberInSync {
				degraded++
				break
			}
		}
	}
	err = a.show(reply.Copysets, func(w io.Writer) error {
		fmt.Fprintf(w, "%d of %d copysets: all in-sync replicas are identical\n", len(reply.Copysets)-len(failing), len(reply.Copysets))
		if degraded > 0 {
			fmt.Fprintf(w, "%s members that are not in sync\n", english.Plural(degraded, "copyset has", "copysets have"))
		}
		if len(failing) == 0 {
			return nil
		}
		return printCopysets(w, failing)
	})
	switch {
	case err != nil:
		return err
	case len(failing) > 0:
		return fmt.Errorf("%w: %d of %d copysets", errNotIdentical, len(failing), len(reply.Copysets))
	case degraded > 0:
		return fmt.Errorf("%w: %d of %d copysets %s members that are not in sync", errNotIdentical, degraded, len(reply.Copysets), english.PluralWord(degraded, "has", "have"))
	}
	return nil
}

func printCopysets(w io.Writer, sets []client.Copyset) error {
	return table(w, "COPYSET\tEPOCH\tCHUNKSERVERS\tCOPIES\tPOOL", len(sets), func(i int) row {
		s := sets[i]
		return row{s.ID, s.Epoch, membersText(s), copiesText(s.Copies), cmp.Or(s.Pool, fsm.DefaultPool)}
	})
}

// membersText lists the members of a copyset, with the state of those not in sync.
func membersText(s client.Copyset) string {
	var members []string
	for _, m := range s.Members {
		text := fmt.Sprint(m.Chunkserver)
		if m.Chunkserver == s.Primary {
			text += "*"
		}
		switch m.State {
		case client.MemberSyncing:
			text += " (syncing)"
		case client.MemberOut:
			text += " (out)"
		}
		members = append(members, text)
	}
	return strings.Join(members, ", ")
}

func copiesText(c client.Copies) string {
	switch c {
	case client.CopiesIdentical:
		return "identical"
	case client.CopiesDiffer:
		return "DIFFER"
	case client.CopiesBusy:
		return "being written"
	case client.CopiesMissing:
		return "a chunkserver did not answer"
	}
	return "-"
}
