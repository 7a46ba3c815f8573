package netpath

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/hosts"
)

// This file changes the storage addresses of a running node, for localsnap node set.

// Route is the path on a node's admin socket that replies with a [Status]. A PUT first sets the addresses in its body.
const Route = "/storage-addresses"

// maxMessage bounds the body of a request or a refusal at Route.
const maxMessage = 4 << 10

// Status says which peers reach a node.
type Status struct {
	Port      int  // its path port
	Announced bool // the leader knows its storage addresses, so Peers is current
	Peers     []Reach

	SharedInterface string // the interface that carries both networks, if one does
}

// Reach says at which addresses one peer reaches a node.
type Reach struct {
	Node    string
	Down    bool         // the leader has not heard from it
	Probes  bool         // it has storage addresses; other peers use only the main address, and do not probe
	Main    bool         // it reaches the path port at the main address
	Storage []netip.Addr // those that it reaches
}

// Check returns an error unless a node with a main address may have the storage addresses.
func Check(main address.HostPort, storage []netip.Addr, tls bool) error {
	if len(storage) > inventory.MaxStorageAddresses {
		return fmt.Errorf("a node has at most %d storage addresses, not %d", inventory.MaxStorageAddresses, len(storage))
	}
	own, _ := netip.ParseAddr(main.Host) // it may be a name
	for i, a := range storage {
		switch {
		case !a.IsGlobalUnicast() && !a.IsLoopback(), a.Is4In6(), a.Zone() != "":
			return fmt.Errorf("%s cannot be a storage address: name an IP address of the machine that is neither a wildcard nor link-local", a)
		case a == own:
			return fmt.Errorf("%s is the node's main address: name an address on another network", a)
		case slices.Contains(storage[:i], a):
			return fmt.Errorf("the storage address %s is named twice", a)
		case a.IsLoopback() && !main.IsLoopback():
			return fmt.Errorf("other machines cannot reach the storage address %s: name one that is no loopback address", a)
		case !a.IsLoopback() && main.IsLoopback() && !tls:
			return fmt.Errorf("the node runs without TLS on a loopback address, so it cannot have the storage address %s", a)
		}
	}
	return nil
}

// CheckPresent returns an error unless this machine has all addresses.
func CheckPresent(storage []netip.Addr) error {
	for _, a := range storage {
		l, err := net.Listen("tcp", netip.AddrPortFrom(a, 0).String())
		if err != nil {
			return fmt.Errorf("this machine does not have the storage address %s: compare it with the output of ip address (%w)", a, errors.Unwrap(err))
		}
		l.Close()
	}
	return nil
}

// Set replaces the node's storage addresses. They last until the next call, or until Config.Flag changes. If
// Set fails, nothing has changed.
func (t *Table) Set(storage []netip.Addr) error {
	t.setting.Lock()
	defer t.setting.Unlock()
	if !t.cfg.Address.Reachable() {
		return errors.New("the node has no main address")
	}
	if err := Check(t.cfg.Address, storage, t.cfg.Identity != nil); err != nil {
		return err
	}
	if err := CheckPresent(storage); err != nil {
		return err
	}
	opened := make(map[netip.Addr]net.Listener)
	err := t.openPorts(storage, opened)
	if err == nil {
		err = Prepare(t.cfg.Dir, storage, t.cfg.Flag)
	}
	if err == nil {
		err = t.apply(storage, opened)
	}
	if err != nil {
		for _, l := range opened {
			l.Close()
		}
	}
	return err
}

// openPorts adds the listeners to opened that the node lacks for its new storage addresses.
func (t *Table) openPorts(storage []netip.Addr, opened map[netip.Addr]net.Listener) error {
	for _, at := range portAddresses(storage) {
		t.mu.Lock()
		open := t.ports[at] != nil
		t.mu.Unlock()
		if open {
			continue
		}
		l, err := hosts.ListenAbsent(t.portAt(at).String())
		if err != nil {
			return fmt.Errorf("cannot open the port for the paths: stop the process that uses it, or check that the storage address is not the main one: %w", err)
		}
		opened[at] = l
	}
	return nil
}

// apply puts new storage addresses into effect, and takes ownership of their listeners unless it fails.
func (t *Table) apply(storage []netip.Addr, opened map[netip.Addr]net.Listener) error {
	t.mu.Lock()
	if t.ctx.Err() != nil {
		t.mu.Unlock()
		return errors.New("the node is stopping: the addresses apply from its next start")
	}
	for at, l := range t.ports {
		if !slices.Contains(portAddresses(storage), at) {
			l.Close()
			delete(t.ports, at)
		}
	}
	for at, l := range opened {
		t.servePort(at, l)
	}
	if !slices.Equal(storage, t.own) {
		t.own, t.announced = storage, false
		for _, p := range t.others() {
			for _, path := range p.paths[1:] {
				path.reached = path.up // a failed one may belong to a cable that the operator has removed
			}
		}
	}
	if len(storage) == 0 {
		t.listed, t.lan = nil, lanWatch{}
		t.isolated.Store(false)
	}
	t.updatePeers()
	strays := t.links.takeStrays(t.routeTo)
	t.mu.Unlock()
	reset(strays)
	signal(t.wake)
	return nil
}

// status returns which peers have probed the node within the last second.
func (t *Table) status() Status {
	main, shared := t.mainIP(), t.sharedInterface()
	t.mu.Lock()
	defer t.mu.Unlock()
	s := Status{Port: t.portAt(netip.Addr{}).Port, Announced: t.announced, SharedInterface: shared}
	for _, n := range t.listed {
		if n.Address == t.cfg.Address.String() {
			continue
		}
		r := Reach{Node: n.Name, Down: n.Unheard, Probes: len(n.Storage) > 0}
		r.Main = t.visited(n.Address, main)
		r.Storage = slices.DeleteFunc(slices.Clone(t.own), func(a netip.Addr) bool { return !t.visited(n.Address, a) })
		s.Peers = append(s.Peers, r)
	}
	return s
}

// visited reports whether the peer with a main address is probing an address of this node. mu must be held.
func (t *Table) visited(from string, at netip.Addr) bool {
	for v := range t.visits {
		if v.from == from && v.at == at && time.Since(v.last) < (maxMissed+1)*roundTime {
			return true
		}
	}
	return false
}

// ServeHTTP serves Route.
func (t *Table) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodPut {
		var storage []netip.Addr
		err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxMessage)).Decode(&storage)
		if err == nil {
			err = t.Set(storage)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
			return
		}
	}
	_ = json.NewEncoder(w).Encode(t.status()) // fails only if the command has ended
}

// Client calls a node through an HTTP client of its admin socket.
type Client struct{ HTTP *http.Client }

// Set calls [Table.Set].
func (c Client) Set(ctx context.Context, storage []netip.Addr) error {
	body, _ := json.Marshal(storage) // addresses cannot fail
	_, err := c.call(ctx, http.MethodPut, body)
	return err
}

// Status returns which peers reach the node.
func (c Client) Status(ctx context.Context) (Status, error) { return c.call(ctx, http.MethodGet, nil) }

func (c Client) call(ctx context.Context, method string, body []byte) (s Status, err error) {
	request, err := http.NewRequestWithContext(ctx, method, "http://localhost"+Route, bytes.NewReader(body))
	if err != nil {
		return s, err
	}
	response, err := c.HTTP.Do(request)
	if err != nil {
		return s, fmt.Errorf("no node replies on this machine: run the command as root, and start localsnap-node (%w)", errors.Unwrap(err))
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusOK {
		err = json.NewDecoder(response.Body).Decode(&s)
		return s, err
	}
	text, _ := io.ReadAll(io.LimitReader(response.Body, maxMessage)) // a part is better than nothing
	return s, errors.New(strings.TrimSpace(string(text)))
}
