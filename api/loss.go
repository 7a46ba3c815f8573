package api

import (
	"strconv"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// acceptLoss continues the copysets whose current replicas are all on lost chunkservers. The
// coordinator chooses the replicas from which they continue. With File, it accepts older blocks instead.
func acceptLoss(p *params) operation {
	if path := p.optional("File"); path != "" {
		if p.has("ID.1") || p.flag("Recreate") {
			p.fail("parameter File excludes ID.N and Recreate")
		}
		return acceptOlderBlocks(path, p.flag("Confirm"))
	}
	c := fsm.AcceptLoss{Recreate: p.flag("Recreate"), Confirm: p.flag("Confirm")}
	for _, text := range p.list("ID") {
		id, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			p.fail("parameter ID.N: %.64q is not a chunkserver ID", text)
		}
		c.Lost = append(c.Lost, chunk.ChunkserverID(id))
	}
	return change(c, func(report fsm.LossReport) reply {
		answer := &client.LossReply{Since: report.Since, Volumes: []client.AffectedVolume{}}
		for _, id := range report.Copysets {
			answer.Copysets = append(answer.Copysets, uint64(id))
		}
		for _, v := range report.Volumes {
			answer.Volumes = append(answer.Volumes, client.AffectedVolume{File: v.Path, User: v.User, Snapshots: v.Snapshots})
		}
		return answer
	})
}
