package coordinator

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
)

// checkVersion refuses a drive or a gateway of a version before this one's predecessor. The first releases and private
// builds have no version number, so capable says whether the process has reported a capability that those releases lack.
//
// The refusal is an ErrForeign, because the old versions log no other one as an error.
func checkVersion(role, build string, capable bool) error {
	if cluster.IsTooOld(build) || !capable {
		return fmt.Errorf("%w, or rather to an older version of this one: this %s %v", wire.ErrForeign, role, cluster.ErrTooOld)
	}
	return nil
}

// refuse makes the leader reject all further connections and requests of this process. Each one would renew its lease,
// and so keep other gateways from its volumes.
func (g *gateway) refuse(build string, err error) {
	g.of.log.Error("rejected a gateway", "gateway", g.Name, "version", build, "err", err)

	g.of.mu.Lock()
	defer g.of.mu.Unlock()
	g.build, g.tooOld = build, err
}
