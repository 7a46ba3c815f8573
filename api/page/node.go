package page

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
)

// nodePage returns the URL of a node's page.
func nodePage(name string) string { return link("/node", "name", name) }

// nodeView is the data of a node's page.
type nodeView struct {
	client.Node
	report
	Graphs   *graphs
	Metadata *client.Server // its metadata server; nil if it has none
}

// node shows one node: its findings, addresses, drives and events.
func (p *page) node(w http.ResponseWriter, r *http.Request, v *visitor) {
	evidence := overview.Ask(r.Context(), v.api)
	if evidence.Refusal != nil {
		p.fail(w, r, v, evidence.Refusal)
		return
	}
	n, err := nodeList(evidence.Nodes.Nodes).find(r.FormValue("name"))
	body := nodeView{Node: n, Metadata: serverOf(evidence, n)}
	if err == nil {
		body.report, err = v.report(r.Context(), evidence, nodeSubject(n))
	}
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	body.Graphs = v.graphs(r, client.HistoryRequest{Node: body.Name})
	p.show(w, r, http.StatusOK, "node", view{Title: "Node " + shown(n.Name), At: "/nodes", Visitor: v, Body: body})
}

// find returns the node with the given name.
func (nodes nodeList) find(name string) (client.Node, error) {
	i := slices.IndexFunc(nodes, func(n client.Node) bool { return n.Name == name })
	if i < 0 {
		return client.Node{}, &client.Error{Code: client.NotExist, Detail: fmt.Sprintf("node %.64q does not exist: the overview lists the nodes", name)}
	}
	return nodes[i], nil
}

// serverOf returns the metadata server of a node, or nil.
func serverOf(e *doctor.Evidence, n client.Node) *client.Server {
	i := slices.IndexFunc(e.Servers.Servers, func(s client.Server) bool { return s.ID == n.Server })
	if i < 0 {
		return nil
	}
	return &e.Servers.Servers[i]
}

// Clock describes the offset of the node's clock from the leader's. It is empty if that is unknown.
func (v nodeView) Clock() string {
	if v.ClockOffset == nil {
		return ""
	}
	offset := (time.Duration(*v.ClockOffset) * time.Microsecond).Round(time.Millisecond)
	switch {
	case offset > 0:
		return offset.String() + " ahead of the leader's"
	case offset < 0:
		return offset.Abs().String() + " behind the leader's"
	}
	return "same as the leader's"
}

// nodeList translates the IDs in other replies into the names of nodes and drives.
type nodeList []client.Node

// OfGateway returns the name of the node that runs a gateway, or "" if there is none.
func (nodes nodeList) OfGateway(id string) string {
	for _, n := range nodes {
		if n.Gateway == id {
			return n.Name
		}
	}
	return ""
}

// nodes returns all nodes, or none if the visitor is no administrator.
func (v *visitor) nodes(ctx context.Context) (nodeList, error) {
	if !v.Admin {
		return nil, nil
	}
	reply, err := v.api.ListNodes(ctx, client.ListNodesRequest{})
	return reply.Nodes, err
}
