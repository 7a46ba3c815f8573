package role

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
)

const (
	// reportPeriod is the interval between a node's reports, and reportRetry that after a failure.
	reportPeriod = time.Second
	reportRetry  = 250 * time.Millisecond
	// reportTimeout bounds one report, so that a dead server cannot make the node seem dead.
	reportTimeout = 1500 * time.Millisecond
	// maxOrders is the size limit of the reply to a report, in bytes.
	maxOrders = 1 << 20
	// pathREST and pathAPI are the routes of the API's actions. The second has the Curve form.
	pathREST = "/api/"
	pathAPI  = "/SnapshotCloneService"
)

// name returns the node's name in the cluster.
func (n *Node) name() string {
	switch {
	case n.Identity.Enrolled():
		return identity.HolderOf(n.Identity.Certificate()).Name
	case n.Server != nil:
		return n.Server.ID
	}
	return cmp.Or(n.Host, n.Address.Host)
}

// describe returns the node's report.
func (n *Node) describe(process string) inventory.Report {
	r := inventory.Report{
		Name: n.name(), Host: cmp.Or(n.Host, n.Address.Host), Address: n.Address.String(), Version: n.Version,
		Process: process, Manager: n.Manager, Metrics: n.metricsAddress(), Drives: n.drivesWithHealth(), Clock: time.Now(),
	}
	if n.Server != nil {
		r.Server = n.Server.ID
		r.ServerDamage = n.serverDamage.current()
		r.Balancer = n.balancer.Report()
	}
	r.Network, r.LostAddress = n.paths.Report(), n.lostAddress.Load()
	if id := n.gatewayID.Load(); id != nil {
		r.Gateway = *id
	}
	if units := n.outdated.Load(); units != nil {
		r.Outdated = *units
	}
	if devices := n.unused.Load(); devices != nil {
		r.Unused = *devices
	}
	if disks := n.systemDisks.Load(); disks != nil {
		r.SystemDisks = *disks
	}
	return r
}

// A reporter sends a node's reports to the leader.
type reporter struct {
	*Node
	transport http.RoundTripper
	leader    string // API address to try first; empty if unknown
	next      int    // index of the server to try otherwise
	refusal   string // the last one that was logged
	rejecting bool   // it has logged that it rejects a server's certificate, and no message has arrived since
}

// reportPeriodically reports to the leader and obeys its orders, until ctx ends or the leader orders a
// restart. It reports whether that was the case.
func (n *Node) reportPeriodically(ctx context.Context) (restart bool) {
	if n.Address == (address.HostPort{}) {
		return false
	}
	r, process := reporter{Node: n, transport: api.Speak(n.name(), n.Identity)}, uuid.NewString()
	defer (&http.Client{Transport: r.transport}).CloseIdleConnections()
	for pause := time.Duration(0); n.awaitReport(ctx, pause); {
		// The leader would take a report without drives for their removal. So look for the fault first: once
		// it has ended, the report is complete.
		if fault := n.drives.unreadable(); fault != nil {
			r.notify(n.network().onPaths(ctx), fault)
			pause = reportPeriod
			continue
		}
		report := n.describe(process)
		orders, err := r.send(n.network().onPaths(ctx), report)
		n.paths.Learn(orders.Peers)
		if err == nil || errors.Is(err, errNoMember) {
			n.balancer.Learn(orders)
		}
		pause = reportPeriod
		switch {
		case errors.Is(err, errNoLeader):
			pause = reportRetry
		case err != nil:
			n.log.Debug("cannot report to the leader", "err", err)
		case orders.Restart == process && n.Manager != "":
			n.log.Info("exiting for a rolling restart", "manager", n.Manager)
			return true
		}
		for _, d := range report.Drives {
			if !slices.Contains(orders.Forget, d.Number) {
				continue
			}
			if err := n.forgetDrive(d.Number, d.Store); err != nil {
				n.log.Error("cannot record the removal of a drive, retrying", "drive", d.Number, "err", err)
			}
		}
	}
	return false
}

// awaitReport waits for a pause, or until a path or the balancer has news. It returns false if ctx has ended.
func (n *Node) awaitReport(ctx context.Context, pause time.Duration) bool {
	select {
	case <-time.After(pause):
	case <-n.paths.Changed():
	case <-n.balancer.Progressed():
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// errNoLeader means that a report has not reached the leader, and that another server may do better.
var errNoLeader = errors.New("the server is unreachable, or not the leader")

// errNoMember means that a server has rejected the node itself, for example because it was retired while it was down.
var errNoMember = errors.New("the server rejects this node")

// send sends one report to the leader or, if that is unknown, to the next server.
func (r *reporter) send(ctx context.Context, report inventory.Report) (orders inventory.Orders, err error) {
	body, err := json.Marshal(report)
	if err != nil {
		return orders, err
	}
	if body, err = r.post(ctx, inventory.Path, body); err != nil {
		return orders, err
	}
	err = json.Unmarshal(body, &orders)
	return orders, err
}

// notify sends the reason why the node cannot report, like send.
func (r *reporter) notify(ctx context.Context, fault error) {
	if _, err := r.post(ctx, inventory.NoticePath, r.notice(fault)); err != nil {
		r.log.Debug("cannot notify the leader", "err", err)
	}
}

// notice returns an encoded inventory.Notice.
func (n *Node) notice(fault error) []byte {
	notice := inventory.Notice{Name: n.name(), Address: n.Address.String(), Clock: time.Now(), Fault: fault.Error(), Rejects: outsideValidity(fault)}
	body, _ := json.Marshal(notice) // it fails only after the year 9999
	return body
}

// post sends one message to the leader or, if that is unknown, to the next server. It returns the reply.
func (r *reporter) post(ctx context.Context, path string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	server := r.leader
	if server == "" {
		servers := r.servers()
		server = servers[r.next%len(servers)].String()
		r.next++
	}
	r.leader = ""
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+server+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.nameCluster(request)
	response, err := r.transport.RoundTrip(request)
	if outsideValidity(err) {
		r.reportRejection(ctx, server, err)
	}
	if err != nil {
		return nil, errNoLeader
	}
	defer response.Body.Close()
	body, err = io.ReadAll(io.LimitReader(response.Body, maxOrders))
	switch {
	case err != nil:
		return nil, errNoLeader
	case response.StatusCode == http.StatusMisdirectedRequest:
		r.leader = response.Header.Get(inventory.HeaderLeader)
		return nil, errNoLeader
	case response.StatusCode != http.StatusOK:
		r.logRefusal(body)
		if rejectsNode(body) {
			return nil, errNoMember
		}
		return nil, fmt.Errorf("server %s: HTTP status %d", server, response.StatusCode)
	}
	r.leader, r.refusal, r.rejecting = server, "", false
	return body, nil
}

// rejectsNode reports whether a refusal concerns the node's certificate. Any other may pass, and may hit all nodes at once.
func rejectsNode(body []byte) bool {
	var reply client.Reply
	return json.Unmarshal(body, &reply) == nil && reply.Code == client.InvalidUser
}

// logRefusal logs why the leader rejects the reports, unless that passes with an election.
func (r *reporter) logRefusal(body []byte) {
	var reply client.Reply
	if json.Unmarshal(body, &reply) != nil || reply.Code == client.Stopped {
		return
	}
	if reply.Detail != r.refusal {
		r.refusal = reply.Detail
		r.log.Warn("the leader rejects this node's reports, so its drives are listed without details", "err", reply.Detail)
	}
}

// leader returns a client that calls the API as this node. Unless the node's certificate has the role
// server, it may call only ListNodes, RemoveDrive, CheckErase, CheckAdopt and CheckJournal.
func (n *Node) leader() *client.Client {
	c := client.New(address.Texts(n.servers())...)
	c.HTTP.Transport = closing{api.Speak(n.name(), n.Identity), n}
	return c
}

// closing is a transport that retains no connection, so that its user needs no cleanup.
type closing struct {
	http.RoundTripper
	node *Node
}

func (t closing) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(t.node.network().onPaths(r.Context()))
	t.node.nameCluster(r)
	r.Close = true
	return t.RoundTripper.RoundTrip(r)
}

// replyStopped reports that no server has replied to r, in the way in which a server reports code -4.
func replyStopped(w http.ResponseWriter, r *http.Request, cause error) {
	status := client.Stopped.HTTPStatus()
	if strings.HasPrefix(r.URL.Path, pathREST) {
		status = http.StatusServiceUnavailable
		w.Header().Set("Retry-After", "1")
	}

	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(client.Reply{Code: client.Stopped, Message: client.Stopped.Message(), Detail: cause.Error()})
}

// relay returns a handler that passes API requests on as this node. It moves to the next server after a
// failure, which the client retries.
func (n *Node) relay() http.Handler {
	var current atomic.Uint32
	return &httputil.ReverseProxy{
		Transport: closing{api.Speak(n.name(), n.Identity), n},
		Rewrite: func(r *httputil.ProxyRequest) {
			servers := n.servers()
			r.SetURL(&url.URL{Scheme: "http", Host: servers[int(current.Load())%len(servers)].String()})
		},
		ModifyResponse: func(r *http.Response) error {
			if r.StatusCode >= http.StatusInternalServerError {
				current.Add(1)
			}
			return nil
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			current.Add(1)
			replyStopped(w, r, err)
		},
	}
}
