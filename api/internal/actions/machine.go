package actions

import (
	"context"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/fsm"
)

// The default and maximum lifetime of a join token, in seconds.
const (
	defaultJoinSeconds = 60 * 60
	maxJoinSeconds     = 7 * 24 * 60 * 60
)

// createJoinToken registers a join token. Like createToken, it receives only the hash of the secret.
func createJoinToken(p *params) operation {
	c := fsm.CreateJoinToken{Hash: p.hash(), Time: p.now, Profile: fsm.Profile{
		Name: p.required("Name"), Addresses: p.list("Address"), Roles: strings.Split(p.required("Roles"), ","),
	}}
	seconds := p.number("Seconds", maxJoinSeconds, defaultJoinSeconds)
	if seconds == 0 {
		p.fail("parameter Seconds must be at least 1")
	}
	c.Expires = p.now + seconds*uint64(time.Second/time.Microsecond)
	c.Replace = p.flag("Replace")
	check := start(inventory.Job{Kind: inventory.Replace, Name: c.Profile.Name, Successor: c.Profile.Roles, DryRun: true})
	return func(ctx context.Context, m Metadata) (reply, error) {
		if c.Replace {
			if _, err := check(ctx, m); err != nil {
				return nil, err
			}
		}

		shortened := inheritExpiry(ctx, &c.Expires)
		_, err := apply(ctx, m, c)
		return &client.Reply{Warnings: shortened}, err
	}
}

func revokeMachine(p *params) operation {
	return just(fsm.RevokeMachine{Name: p.required("Name"), Until: p.now + uint64(identity.EnrolledValidity/time.Microsecond)})
}

// listMachines lists the enrolled machines, followed by those that have an unused join token.
func listMachines(p *params) operation {
	return query(func(s *fsm.State) (reply, error) {
		answer := &client.MachinesReply{Machines: []client.Machine{}}
		add := func(m fsm.Profile, state client.MachineState, expires uint64) {
			answer.Machines = append(answer.Machines, client.Machine{Name: m.Name, Roles: m.Roles, Addresses: m.Addresses, State: state, Expires: expires})
		}
		for _, m := range s.Machines() {
			switch {
			case m.Revoked:
				add(m.Profile, client.MachineRevoked, m.Expires)
			case p.now > m.Expires:
				add(m.Profile, client.MachineExpired, m.Expires)
			default:
				add(m.Profile, client.MachineEnrolled, m.Expires)
			}
		}
		for _, t := range s.JoinTokens() {
			if t.Key == "" && p.now < t.Expires {
				add(t.Profile, client.MachineInvited, t.Expires)
			}
		}
		return answer, nil
	})
}
