package admission

import (
	"cmp"
	"context"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// Move checks that a move can begin and that its copy fits, and then calls begin with the move's sizes. No other copy
// is admitted until begin has returned.
func Move(ctx context.Context, m Leader, c fsm.BeginMove, begin func(client.BeginMoveReply) error) error {
	return admitCopy(ctx, m, func() error {
		var sizes client.BeginMoveReply
		err := m.Read(ctx, func(s *fsm.State) (err error) {
			sizes, err = checkMove(m, s, c)
			return err
		})
		if err != nil {
			return err
		}
		return begin(sizes)
	})
}

// checkMove returns an error if a move cannot begin or does not fit, and otherwise its sizes.
func checkMove(m Leader, s *fsm.State, c fsm.BeginMove) (answer client.BeginMoveReply, err error) {
	v, creates, err := c.Check(s)
	if err != nil || !creates && v.Move == nil {
		return answer, err
	}
	if answer.Bytes, answer.Inherited, err = sizeOfCopy(m, s, v); err != nil {
		return answer, err
	}
	if space := measure.SpaceOf(m, v.ID); space != nil {
		answer.Shared = space.Shared
	}
	var target fsm.Volume
	if v.Move != nil {
		target, _ = s.VolumeByID(v.Move.Target)
	}
	var copysets chunk.CopysetRange
	if !creates {
		answer.Copied, copysets = min(answer.Bytes, measure.BytesCopied(m, target)), s.RangeOf(target)
	}
	to, err := destinationOf(m, s, c.Pool, copysets)
	if err != nil {
		return answer, err
	}
	old, _ := s.Pool(v.Pool)
	answer.Replicas, answer.OldReplicas = to.pool.Replicas, old.Replicas
	return answer, to.check(m, s, copyNeed{name: v.Path, volume: target.ID, bytes: answer.Bytes - answer.Copied, fill: c.Fill, user: fsm.Root, now: c.Time})
}

// sizeOfCopy estimates the bytes that v needs after a move, and how many of them it reads from its ancestors now.
func sizeOfCopy(m Leader, s *fsm.State, v fsm.Volume) (total, inherited uint64, err error) {
	line, _, err := s.Family(fsm.Root, v.Path, 0)
	if err != nil {
		return 0, 0, err
	}
	for _, relative := range line {
		space := measure.SpaceOf(m, relative.Volume.ID)
		switch {
		case space == nil:
			return 0, 0, apierror.NoEffect("the leader has not measured %s yet", relative.Volume.Path)
		case relative.Volume.ID == v.ID:
			total = space.Used + inherited
		default:
			inherited = min(inherited+space.Used, v.Size)
		}
	}
	// The copies of two branches share no data if all their common snapshots were deleted.
	sharers := s.Sharers(v)
	slices.SortFunc(sharers, func(a, b fsm.Sharer) int { return cmp.Compare(b.Seq, a.Seq) })
	views := v.Sharing(sharers)
	lives, _, _ := m.Space(v.ID)
	for i, share := range lives.Shares(views) {
		older := sharers[i:]
		if len(older) > 0 && !slices.ContainsFunc(older, func(n fsm.Sharer) bool { return views[i].Sees(n.Seq) }) {
			total += (share.Shown-share.Alone)*chunk.BlockSize + inherited
		}
	}
	return total, inherited, nil
}
