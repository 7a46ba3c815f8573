package actions

import (
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// maxExpiry is the longest time until a clone expires, in seconds.
const maxExpiry = 3650 * 24 * 3600

// expiresIn returns the parameter ExpiresIn in microseconds, or 0 if it is absent. It rejects a given 0, which
// could mean either "now" or "never".
func expiresIn(p *params) uint64 {
	if p.filled("ExpiresIn") == "" {
		return 0
	}

	seconds := p.number("ExpiresIn", maxExpiry, 0)
	if seconds == 0 {
		p.fail("parameter ExpiresIn must be at least 1 second")
	}
	return seconds * second
}

func requiredExpiry(p *params) uint64 {
	p.required("ExpiresIn")
	return expiresIn(p)
}

func setExpiry(p *params) operation {
	return just(fsm.SetExpiry{User: p.required("User"), Path: p.required("File"), ExpiresIn: requiredExpiry(p)})
}

func removeExpiry(p *params) operation {
	return just(fsm.SetExpiry{User: p.required("User"), Path: p.required("File")})
}

func listOverdueClones(p *params) operation {
	page := p.page()
	return survey(func(m Metadata, s *fsm.State) (reply, error) {
		overdue, total := s.OverdueClones(page)
		return &client.OverdueClonesReply{TotalCount: total, FileInfos: renderVolumes(m, s, p.now, overdue)}, nil
	})
}
