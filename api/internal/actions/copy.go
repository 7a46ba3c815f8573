package actions

import (
	"cmp"
	"context"
	"math"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/admission"
	"github.com/localsnap/localsnap/cluster/copyspace"
	"github.com/localsnap/localsnap/fsm"
)

func planCopy(p *params) operation {
	c := admission.Copy{User: p.required("User"), Reservation: p.uuid("UUID"), Now: p.now}
	bytes := p.number("Bytes", math.MaxInt64, 0)
	pool := cmp.Or(p.optional("Poolset"), fsm.DefaultPool)
	c.Fill = p.flag("Fill")

	return func(ctx context.Context, m Metadata) (reply, error) {
		return new(client.Reply), c.Plan(ctx, m, pool, bytes)
	}
}

func grantCopy(p *params) operation {
	c := admission.Copy{User: p.required("User"), Reservation: p.requiredUUID("UUID"), Fill: p.flag("Fill"), Now: p.now}
	least := max(1, p.number("Least", copyspace.MaxGrant, 0))
	most := max(least, p.number("Most", copyspace.MaxGrant, 0))

	return func(ctx context.Context, m Metadata) (reply, error) {
		bytes, err := c.Grant(ctx, m, least, most)
		return &client.GrantCopyReply{Bytes: bytes}, err
	}
}
