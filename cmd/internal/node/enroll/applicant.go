package enroll

import (
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/quote"
)

// applicantHeader carries an Applicant.
const applicantHeader = "Localsnap-Applicant"

// Applicant describes the machine that presents a token, so that the leader can reject a join that
// would harm another machine or could not work. This guards against mistakes, not against attacks:
// the token alone authorizes the join.
type Applicant struct {
	Name      string         // in its current certificate, if it has one
	Elsewhere bool           // it does not have the token's address
	Server    *cluster.Owner // of its server directory; nil if that is unknown
}

// Members is the part of cluster.Node that describes the metadata servers.
type Members interface {
	Cluster() uuid.UUID
	Servers() []cluster.Server
}

// without is the members once one has been removed.
type without struct {
	Members
	id string
}

func (w without) Servers() []cluster.Server {
	return slices.DeleteFunc(slices.Clone(w.Members.Servers()), func(s cluster.Server) bool { return s.ID == w.id })
}

// checkSuccessor rejects a join that would revoke a machine other than the applicant.
func (a Applicant) checkSuccessor(p fsm.Profile, machines []fsm.Machine, now uint64) error {
	for _, m := range machines {
		if m.Name != p.Name || m.Revoked || now > m.Expires {
			continue
		}
		if a.Name != m.Name && (a.Elsewhere || !slices.Contains(m.Addresses, p.Addresses[0])) {
			return reject("the name %s belongs to the machine at %s: create a token with another name or, if that machine is gone, "+
				"one with --replace", quote.Argument(m.Name), strings.Join(m.Addresses, ", "))
		}
	}
	return nil
}

// checkServer rejects a join that would stop a metadata server, or start one that cannot be admitted.
func (a Applicant) checkServer(p fsm.Profile, members Members) error {
	isMember := func(id string) bool {
		return slices.ContainsFunc(members.Servers(), func(s cluster.Server) bool { return s.ID == id })
	}
	serves := slices.Contains(p.Roles, string(identity.Server))
	if !serves && isMember(p.Name) {
		return reject("%s is a metadata server, but the token lacks the role server: create a token with that role, "+
			"or first remove the server with localsnap cluster leave or remove-dead", p.Name)
	}
	if a.Server == nil {
		return nil
	}
	const empty = "stop the node and move that directory's content elsewhere"
	owner := *a.Server
	foreign := owner.Cluster != uuid.Nil && owner.Cluster != members.Cluster()
	switch {
	case !foreign && owner.ID != p.Name && isMember(owner.ID):
		return reject("this machine is the metadata server %s, but the token is for %s: create a token for %[1]s, "+
			"or first run localsnap cluster leave %[1]s", quote.Argument(owner.ID), p.Name)
	case !serves:
		return nil
	case foreign:
		return reject("this machine's server directory belongs to another cluster, %s: if that is no longer needed, %s", owner.Cluster, empty)
	case owner.ID == "" && isMember(p.Name):
		return reject("the cluster has a metadata server %s, but this machine's server directory is empty: "+
			"mount its disk or, if that is lost, run localsnap cluster remove-dead %[1]s; then repeat the join", quote.Argument(p.Name))
	case owner.ID != "" && owner.ID != p.Name:
		return reject("this machine's server directory belongs to server %.80q, not to %s: %s", owner.ID, p.Name, empty)
	case owner.Admitted && !isMember(p.Name):
		return reject("server %s is no longer a member, and needs an empty server directory to join again: %s", p.Name, empty)
	}
	return nil
}
