package actions

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/quote"
	"github.com/localsnap/localsnap/internal/vip"
	"github.com/localsnap/localsnap/internal/warning"
)

// The entries of the plain port can contain each other, and the smallest one that matches decides a client's rights.
// So the removal of an entry can leave its client admitted, even with more rights than before.

func allowClient(p *params) operation {
	c := fsm.AllowClient{Network: p.plainClient(), For: p.required("For"), Admin: p.flag("Admin")}
	if c.For == fsm.Root && !c.Admin {
		p.fail("user %s can delete the volumes of all users, so this client needs Admin (--admin): add that, or name another user", fsm.Root)
	}

	return namingUser(c.For, func(ctx context.Context, m Metadata) (reply, error) {
		a, err := readAddress(ctx, m)
		if err != nil {
			return nil, err
		}
		if c.Network.IsSingleIP() && c.Network.Addr() == a.IP {
			return nil, apierror.New(client.BadRequest, "%s is the cluster's address, which moves between the nodes: allow the own address of each node that runs a client", a.IP)
		}
		return just(c)(ctx, m)
	})
}

func denyClient(p *params) operation {
	network := p.plainClient()
	return func(ctx context.Context, m Metadata) (reply, error) {
		a, err := readAddress(ctx, m)
		if err != nil {
			return nil, err
		}
		entries := entriesAround(a, network)
		if err := entries.checkDenial(); err != nil {
			return nil, err
		}

		_, err = apply(ctx, m, fsm.AllowClient{Network: network})
		return &client.Reply{Warnings: entries.remaining()}, err
	}
}

// plainClient returns the required client of the plain port.
func (p *params) plainClient() netip.Prefix {
	text := p.required("Client")
	network, err := vip.ParseClient(text)
	if err != nil && text != "" {
		p.fail("parameter Client: %v", err)
	}
	return network
}

func readAddress(ctx context.Context, m Metadata) (a fsm.Address, err error) {
	err = m.Read(ctx, func(s *fsm.State) error {
		a = s.Address()
		return nil
	})
	return a, err
}

// overlappingEntries are the entries of the plain port that admit some client of a network.
type overlappingEntries struct {
	name     string           // of that network
	own      *fsm.PlainClient // nil if the network has no entry
	wider    *fsm.PlainClient // the smallest entry that contains it, or nil
	narrower []string
}

func entriesAround(a fsm.Address, network netip.Prefix) overlappingEntries {
	e := overlappingEntries{name: vip.ClientText(network)}
	for _, c := range a.Clients {
		switch {
		case !c.Network.Overlaps(network):
		case c.Network == network:
			e.own = &c
		case c.Network.Bits() > network.Bits():
			e.narrower = append(e.narrower, describeEntry(c))
		case e.wider == nil || c.Network.Bits() > e.wider.Network.Bits():
			e.wider = &c
		}
	}
	return e
}

func describeEntry(c fsm.PlainClient) string {
	if c.ActsForAll() {
		return fmt.Sprintf("%s (as %s, for all users)", vip.ClientText(c.Network), c.User)
	}
	return fmt.Sprintf("%s (as %s)", vip.ClientText(c.Network), c.User)
}

// checkDenial returns an error if the denial would change nothing, or would give the network's clients other rights.
func (e overlappingEntries) checkDenial() error {
	remaining := e.remaining()
	switch {
	case e.own == nil && remaining != "":
		return apierror.New(client.NotExist, "%s has no entry of its own, so nothing was changed: %s", e.name, remaining)
	case e.own == nil, e.wider == nil:
		return nil
	}

	gainsAdmin := e.wider.Admin && !e.own.Admin
	if e.wider.User == e.own.User && !gainsAdmin {
		return nil
	}
	lower := "localsnap cluster address allow " + quote.Argument(e.name) + " --as USER"
	return apierror.New(client.InvalidStatus, "nothing was changed, because the entry %s would then give %s other rights: "+
		"to lower its rights, run %s with a user who owns nothing; to lock it out, first deny %s",
		describeEntry(*e.wider), e.name, lower, vip.ClientText(e.wider.Network))
}

// remaining names the entries that admit clients of the network after its denial. It returns "" if there are none.
func (e overlappingEntries) remaining() string {
	var parts []string
	if e.wider != nil {
		parts = append(parts, warning.WiderEntryRemains.With(e.name, describeEntry(*e.wider)))
	}
	if len(e.narrower) > 0 {
		parts = append(parts, warning.NarrowerEntriesRemain.With(e.name, english.WordSeries(e.narrower, "and")))
	}
	return warning.Join(parts...)
}
