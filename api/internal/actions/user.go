package actions

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

func listUsers(p *params) operation {
	return queryAs(func(who access.Caller, _ Metadata, s *fsm.State) (reply, error) {
		answer := &client.UsersReply{Users: []client.UserSummary{}}
		for _, u := range s.Users(p.now) {
			if who.Oversees(u.Name) {
				answer.Users = append(answer.Users, renderUser(s, u, p.now))
			}
		}
		return answer, nil
	})
}

func enableUser(p *params) operation {
	c := fsm.DisableUser{User: p.required("For")}
	return namingOwner(c.User, just(c))
}

func disableUser(p *params) operation {
	c := fsm.DisableUser{User: p.required("For"), Disable: true}
	return func(ctx context.Context, m Metadata) (reply, error) {
		if err := checkMayDisable(ctx, c); err != nil {
			return nil, err
		}
		return namingOwner(c.User, just(c))(ctx, m)
	}
}

func checkMayDisable(ctx context.Context, c fsm.DisableUser) error {
	return cmp.Or(c.Check(), checkNotCaller(ctx, c.User))
}

func checkNotCaller(ctx context.Context, user string) error {
	if access.CallerOf(ctx).User == user {
		return apierror.New(client.InvalidArgument, "you are authenticated as %s, and would lock yourself out: use another administrator's token", user)
	}
	return nil
}

func checkDisableUser(p *params) operation {
	c := fsm.DisableUser{User: p.required("For"), Disable: true}
	return func(ctx context.Context, m Metadata) (reply, error) {
		gateways, err := m.Gateways()
		if err := cmp.Or(checkMayDisable(ctx, c), err); err != nil {
			return nil, err
		}

		who := access.CallerOf(ctx)
		return query(func(s *fsm.State) (reply, error) {
			disks, err := disksOfUser(s, c.User, gateways)
			gaps := disablingGaps(who)
			if misspelled := s.WarnOfUnknown(c.User); misspelled != "" {
				gaps = append(gaps, misspelled)
			}
			return &client.CheckDisableUserReply{Disks: disks, Gaps: gaps}, err
		})(ctx, m)
	}
}

// disablingGaps describes the ways in which a disabled user could still connect.
func disablingGaps(who access.Caller) []string {
	switch {
	case who.Open:
		return []string{"the cluster requires no authentication, so every client can still act as this user"}
	case !who.TLS:
		return []string{"the cluster does not use TLS, so its gateways still serve every NBD client"}
	}
	return nil
}

// disksOfUser returns the disks and NBD clients that use a volume or a credential of a user, sorted by path.
func disksOfUser(s *fsm.State, user string, gateways map[string]cluster.Gateway) ([]client.UserDisk, error) {
	type gatewayClient struct {
		gateway string
		client  cluster.GatewayClient
	}
	authenticated := make(map[gatewayClient]bool)
	for name, g := range gateways {
		for _, c := range g.Clients {
			authenticated[gatewayClient{name, c}] = true
		}
	}

	disks := []client.UserDisk{}
	connected := make(map[uuid.UUID]bool) // reservations
	for a := range s.GatewayAttachments() {
		v, err := s.VolumeByID(a.Volume)
		if err != nil {
			return nil, err
		}
		connected[a.Reservation] = true

		switch {
		case v.IsTarget():
		case authenticated[gatewayClient{a.Gateway, clientOfAttachment(user, a, v)}]:
			disks = append(disks, renderUserDisk(s, a, v, client.DiskStops))
		case v.User == user:
			disks = append(disks, renderUserDisk(s, a, v, client.DiskContinues))
		}
	}

	reservations, _, err := s.Reservations(fsm.ReservationFilter{User: user}, fsm.Page{Limit: math.MaxInt})
	for _, r := range reservations {
		if !connected[r.UUID] {
			disks = append(disks, client.UserDisk{File: r.Path, Snapshot: r.Name, Machine: r.Machine, Effect: client.DiskDisconnected})
		}
	}

	slices.SortStableFunc(disks, func(a, b client.UserDisk) int { return strings.Compare(a.File, b.File) })
	return disks, err
}

// clientOfAttachment returns the client that a gateway reports if user has opened the attachment a of v.
func clientOfAttachment(user string, a fsm.Attachment, v fsm.Volume) cluster.GatewayClient {
	if a.Reservation != uuid.Nil {
		return cluster.GatewayClient{User: user, Reservation: a.Reservation.String()}
	}
	return cluster.GatewayClient{User: user, Volume: v.FirstID(), Snapshot: given(a.Snapshot)}
}

func renderUserDisk(s *fsm.State, a fsm.Attachment, v fsm.Volume, effect client.DiskEffect) client.UserDisk {
	// An attachment need have neither a snapshot nor a reservation. The field then stays empty.
	n, _ := s.ReadableSnapshot(fsm.Root, a.Snapshot, "")
	r, _ := s.Reservation(fsm.Root, a.Reservation)
	return client.UserDisk{File: v.Path, Snapshot: n.Name, Machine: r.Machine, Effect: effect}
}

// getCaller returns the caller's identity, which the holder of a token may not know.
func getCaller(*params) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		who := access.CallerOf(ctx)
		return query(func(s *fsm.State) (reply, error) {
			settings := s.Settings()
			return &client.CallerReply{
				User: who.User, Admin: who.Admin, ReadOnly: who.ReadOnly, Data: who.Data, Expires: who.Expires, Cluster: given(settings.Cluster), Format: s.Format(),
				ForUsers: who.Tenants.Pattern(), ClusterName: settings.Name, RecycleTime: new(settings.TimeInTrash() / second), Unaccepted: s.Unaccepted(),
			}, nil
		})(ctx, m)
	}
}
