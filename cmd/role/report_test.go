package role

import (
	"context"
	"log/slog"
	"net/netip"
	"path/filepath"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer/agent"
	"github.com/localsnap/localsnap/cmd/internal/node/netpath"
	"github.com/localsnap/localsnap/internal/launch"
)

// The leader must register a new client's token before the plain port opens, so the offer must not wait for a period.
func TestOfferOfATokenIsReportedAtOnce(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	n := &Node{paths: new(netpath.Table), balancer: agent.New(agent.Config{
		Host: "127.0.0.1", Dir: dir, RequestFile: filepath.Join(dir, "request"), StatusFile: filepath.Join(dir, "status"),
		Log: slog.New(slog.DiscardHandler), Storage: func() []netip.Addr { return nil },
	})}
	launch.Run(t, func(ctx context.Context) error { n.balancer.Run(ctx); return nil })
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	clients := map[netip.Prefix]string{netip.MustParsePrefix("10.0.0.20/32"): ""}
	n.balancer.Learn(inventory.Orders{Balancer: &inventory.BalancerPlan{IP: netip.MustParseAddr("10.0.0.50"), Clients: clients}})

	if !n.awaitReport(ctx, time.Hour) || len(n.balancer.Report().Offers) != 1 {
		t.Errorf("the node has not woken to report its offer: %+v", n.balancer.Report())
	}
}
