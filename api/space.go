package api

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// getSpace reports the space used by a volume and by each of its snapshots.
func getSpace(p *params) operation {
	user, file := p.required("User"), p.required("File")
	return func(ctx context.Context, m Metadata) (reply, error) {
		var v fsm.Volume
		var sharers []fsm.Sharer
		answer := &client.SpaceReply{VolumeSpace: client.VolumeSpace{Snapshots: []client.SnapshotSpace{}}}
		err := m.Read(ctx, func(s *fsm.State) error {
			line, _, err := s.Family(user, file, 0)
			if err != nil {
				return err
			}
			last := line[len(line)-1]
			v, sharers = last.Volume, s.Sharers(last.Volume)
			answer.Parent = renderParent(s, last)
			if v.Trash != nil {
				answer.Retention = (s.Settings().Retention + v.Trash.Extra) / second
			}
			return nil
		})
		lives, _, known := m.Space(v.ID)
		if err != nil || !known {
			return answer, err
		}
		slices.SortFunc(sharers, func(a, b fsm.Sharer) int { return cmp.Compare(a.Seq, b.Seq) })
		shares := lives.Shares(v.Sharing(sharers))
		for i, n := range sharers {
			has := shares[i+1]
			answer.Snapshots = append(answer.Snapshots, client.SnapshotSpace{
				UUID: n.UUID.String(), Name: n.Name, Time: n.Time, MadeBy: client.Maker(n.MadeBy), Clones: n.Clones,
				Current: has.First * chunk.BlockSize, Space: renderSpace(has.Shown, has.Shown-has.Alone, 0),
			})
		}
		now := renderSpace(shares[0].Shown, shares[0].Shown-shares[0].Alone, 0)
		answer.Space, answer.Now = spaceOf(m, v.ID), &now
		return answer, nil
	}
}

// renderSpace converts block counts to bytes.
func renderSpace(used, shared uint64, age time.Duration) client.Space {
	return client.Space{Used: used * chunk.BlockSize, Shared: shared * chunk.BlockSize, Age: uint64(age / time.Microsecond)}
}

// spaceOf returns the space used by a volume, or nil while it is unknown.
func spaceOf(m Metadata, id chunk.VolumeID) *client.Space {
	lives, age, known := m.Space(id)
	if !known {
		return nil
	}
	all, shared, _ := lives.Blocks()
	taken := renderSpace(all, shared, age)
	return &taken
}

// usedBy returns a function that reports a user's used bytes, or nil while they are unknown.
func usedBy(m Metadata) func(user string) *uint64 {
	by, known := m.Taken()
	return func(user string) *uint64 {
		if !known {
			return nil
		}
		n := by[user]
		return &n
	}
}
