package detour

import (
	"context"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// An offer is another server's answer.
type offer struct {
	server  Server
	blocked Blocked
}

// survey probes some copysets. If any is blocked, it looks for a detour.
func (p *Planner) survey(ctx context.Context, suspects []chunk.CopysetID) (plan, error) {
	if len(suspects) == 0 {
		return plan{}, nil
	}
	blocked, err := p.network.Probe(ctx, suspects)
	if err != nil || len(blocked) == 0 {
		return plan{}, err
	}

	next := plan{blocked: blocked}
	for _, o := range p.collectOffers(ctx, blocked.copysets()) {
		if p.doesBetter(ctx, o, blocked) {
			next.detour, next.remains = o.server, o.blocked
			break
		}
	}
	return next, nil
}

// collectOffers asks all other servers, and returns the answers with the fewest blocked copysets first.
func (p *Planner) collectOffers(ctx context.Context, copysets []chunk.CopysetID) (offers []offer) {
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, server := range p.network.Others() {
		calls.Go(func() {
			blocked, err := p.network.Ask(ctx, server, copysets)
			if err != nil { // it is unreachable
				return
			}

			mu.Lock()
			defer mu.Unlock()
			offers = append(offers, offer{server, blocked})
		})
	}
	calls.Wait()

	slices.SortStableFunc(offers, func(a, b offer) int { return len(a.blocked) - len(b.blocked) })
	return offers
}

// doesBetter reports whether another server reaches a copyset that is blocked here, and also all that this server
// reaches. The second condition keeps two servers from passing their streams to each other.
func (p *Planner) doesBetter(ctx context.Context, o offer, blocked Blocked) bool {
	helps := slices.ContainsFunc(blocked.copysets(), func(id chunk.CopysetID) bool { return !o.blocked.has(id) })
	further := slices.DeleteFunc(o.blocked.copysets(), blocked.has)
	if !helps || len(further) == 0 {
		return helps
	}

	alsoBlocked, err := p.network.Probe(ctx, further)
	return err == nil && len(alsoBlocked) == len(further)
}
