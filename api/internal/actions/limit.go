package actions

import (
	"context"
	"math"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// limitFile sets the rate limit of a volume.
func limitFile(p *params) operation {
	return just(fsm.LimitVolume{User: p.required("User"), Path: p.required("File"), Limit: chunk.Limit{
		IOPS: p.number("IOPS", math.MaxUint32, 0), Bandwidth: p.number("Bandwidth", math.MaxInt64, 0), Burst: p.number("Burst", math.MaxUint32, 0),
	}})
}

// lowerLimit tightens the rate limit of a volume for its owner.
func lowerLimit(p *params) operation {
	return just(fsm.LowerLimit{
		User: p.required("User"), Path: p.required("File"), IOPS: p.number("IOPS", math.MaxUint32, 0), Bandwidth: p.number("Bandwidth", math.MaxInt64, 0),
		Adjustable: p.flag("Adjustable"),
	})
}

// renderLimit returns nil for a volume without a limit.
func renderLimit(l chunk.Limit) *client.Limit {
	if l == (chunk.Limit{}) {
		return nil
	}
	rendered := client.Limit(l)
	return &rendered
}

// setQuota sets a user's size quota, used-space quota, or both. If only one is given, the other is
// unchanged.
func setQuota(p *params) operation {
	size, space := fsm.SetQuota{User: p.required("For")}, fsm.LimitSpace{User: p.required("For")}
	if p.has("Size") {
		size.Quota = p.gib("Size")
	}
	if p.has("Used") {
		space.Quota = p.number("Used", math.MaxUint32, 0) << 30
	}

	set := func(ctx context.Context, m Metadata) (reply, error) {
		if _, err := m.Do(ctx, size); err != nil {
			return nil, err
		}
		return just(space)(ctx, m)
	}
	switch {
	case !p.has("Used") && p.has("Size"):
		set = just(size)
	case !p.has("Size") && p.has("Used"):
		set = just(space)
	}
	return namingUser(size.User, set)
}

func listQuotas(*params) operation {
	return queryAs(func(who access.Caller, m Metadata, s *fsm.State) (reply, error) {
		used := usedBy(m)
		answer := &client.QuotasReply{Quotas: []client.Quota{}}
		for _, a := range s.Accounts() {
			if who.Oversees(a.User) {
				answer.Quotas = append(answer.Quotas, renderQuota(s, a, used))
			}
		}
		return answer, nil
	})
}

// getQuota returns a user's usage and quotas.
func getQuota(p *params) operation {
	user := p.required("User")
	return survey(func(m Metadata, s *fsm.State) (reply, error) {
		a, err := s.Account(user)
		return &client.QuotaReply{Quota: renderQuota(s, a, usedBy(m))}, err
	})
}

func renderQuota(s *fsm.State, a fsm.Account, used func(user string) *uint64) client.Quota {
	return client.Quota{User: a.User, Size: a.Size + s.Lingering(a.User), Used: used(a.User), MaxSize: a.Quota, MaxUsed: a.SpaceQuota}
}
