package role

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/sleep"
)

// addressPeriod is the interval at which a node checks that its machine has its address.
const addressPeriod = 2 * time.Second

// watchAddress keeps n.lostAddress current until ctx ends. It is separate from the reports, so that a slow
// DNS server cannot make the node seem dead.
func (n *Node) watchAddress(ctx context.Context) {
	if n.AllAddresses || n.Address.Host == "" { // the address of such a node need not be one of its machine
		return
	}
	for sleep.For(ctx, sleep.UntilNext(addressPeriod)) == nil {
		l, err := listen(address.HostPort{Host: n.Address.Host})
		if err == nil {
			l.Close()
		}
		n.lostAddress.Store(errors.Is(err, syscall.EADDRNOTAVAIL))
	}
}
