package transfer

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/tunnel"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/nbd/reconnect"
)

// statTimeout limits a question to a gateway that may not be working.
const statTimeout = 3 * time.Second

// reach is reachGateway for an import or export. It returns the Cluster with which that continues.
func (c *Cluster) reach(ctx context.Context) (*Cluster, error) {
	if c.Remote && c.Gateway.Address != "" { // routeTo decides later
		return c, nil
	}
	if c.Remote {
		c = c.throughServers()
	}

	err := c.reachGateway(ctx)
	if errors.Is(err, errNoGateway) && !c.Remote {
		err = fmt.Errorf("%w, or use a token from localsnap token create --data", err)
	}
	return c, err
}

// routeTo returns the Cluster through which to open an export. Its name must contain a UUID, which the gateway of
// another cluster cannot know.
func (c *Cluster) routeTo(ctx context.Context, export string) *Cluster {
	if !c.Remote || c.tunneled() {
		return c
	}

	ctx, cancel := context.WithTimeout(ctx, statTimeout)
	defer cancel()
	if _, err := c.Gateway.Stat(ctx, export); err != nil {
		c.Log.Warn("the gateway does not serve this volume, so the copy uses the metadata servers", "err", err)
		return c.throughServers()
	}
	return c
}

// throughServers returns a copy of c that uses the metadata servers as its gateway.
func (c *Cluster) throughServers() *Cluster {
	dialer := tunnel.NewDialer(c.API.HTTP, c.API.URLs())
	dialer.Token, dialer.ReloadToken, dialer.Log = c.API.Token, c.API.ReloadToken, c.Log

	remote := *c
	remote.Gateway = nbd.Client{Address: "the metadata servers", Dialer: dialer}
	remote.FirstPatience = 0 // the API has responded at the same address
	return &remote
}

func (c *Cluster) tunneled() bool { return c.Remote && c.Gateway.Dialer != nil }

// exportOf returns the export name for an attempt to connect. Only a reservation behind a load balancer needs the
// attempt's number. The numbers can start at 1, because each run of an import has its own reservation.
func (d *device) exportOf(number uint64) string {
	reserved := strings.HasPrefix(d.export, client.Reservation{}.Export())
	if !reserved || !d.cluster.tunneled() {
		return d.export
	}
	return reconnect.Numbered(d.export, number)
}
