package fsm

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"pgregory.net/rapid"
)

// No accepted command raises a user above quota. Every random test checks that property (see
// checkQuotas); this one favors the commands that change sizes.
func TestQuotasHold(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	testseed.Check(t, func(rt *rapid.T) {
		play(t, rt, 40, func(p *player) {
			if !p.upgraded {
				p.apply(Upgrade{Format: Format})
				p.upgraded = true
			}
			p.time++
			switch p.intn(8) {
			case 0, 1:
				p.quotas()
			case 2, 3, 4:
				c := Recover{User: "ann", Time: p.time, Snapshot: p.snapshot(), UUID: p.uuid(), Undo: new(uint64(50)), Clock: p.time}
				p.expect(c)(p.m.recover(c))
			case 5, 6:
				c := Extend{User: "ann", Path: p.existing(false), Size: p.size()}
				p.expect(c)(p.m.extend(c))
			default:
				p.command()
			}
		})
	})
}

func (p *player) accounts() map[string]Account {
	accounts := make(map[string]Account)
	p.f.View(func(s *State) error {
		for _, a := range s.Accounts() {
			accounts[a.User] = a
		}
		return nil
	})
	return accounts
}

// checkQuotas fails if the command c has raised a user's provisioned size above the quota.
func (p *player) checkQuotas(c Command, before map[string]Account) {
	for user, a := range p.accounts() {
		if a.Quota > 0 && a.Size > a.Quota && a.Size > before[user].Size {
			p.t.Fatalf("%#v raised %s from %d to %d GiB, above the quota of %d GiB", c, user, before[user].Size/gib, a.Size/gib, a.Quota/gib)
		}
	}
}

// quotas applies a random administrator's command: a quota near ann's usage, or a rate limit.
func (p *player) quotas() {
	a := p.m.accounts["ann"]
	switch p.intn(6) {
	case 0:
		c := LimitVolume{User: Root, Path: p.existing(false), Limit: chunk.Limit{IOPS: uint64(100 * p.intn(3))}}
		v, k := p.m.live(Root, c.Path)
		p.expect(c)(k, func(any) { v.limit = c.Limit })
	case 1:
		a.SpaceQuota, a.Space = gib, uint64(p.intn(2))*gib
		p.apply(LimitSpace{User: "ann", Quota: a.SpaceQuota})
		p.apply(NoteSpace{[]Taken{{"ann", a.Space}}})
	default:
		size := p.m.provisioned("ann")
		a.Quota = pick(p, size, size+gib, size-min(size, gib), 0)
		p.apply(SetQuota{User: "ann", Quota: a.Quota})
	}
	p.m.accounts["ann"] = a
}

func (m *model) provisioned(user string) (size uint64) {
	for _, v := range m.volumes {
		if v.user == user && v.trash == "" {
			size += v.size
		}
	}
	return size
}

// fits returns OverQuota if more bytes exceed the user's size quota.
func (m *model) fits(user string, more uint64) Kind {
	quota := m.accounts[user].Quota
	return when(quota > 0 && m.provisioned(user)+more > quota, OverQuota)
}

// afford is like fits, but also applies the quota on used space.
func (m *model) afford(user string, more uint64) Kind {
	a := m.accounts[user]
	return firstOf(when(a.SpaceQuota > 0 && a.Space >= a.SpaceQuota, OverQuota), m.fits(user, more))
}

// pinnedBy counts the snapshots of one maker that the system cannot free.
func (m *model) pinnedBy(v *mVolume, by Maker) (count int) {
	for _, n := range m.snapshots {
		if n.of == v && n.maker == by && (m.needed(n) || by == ByBackup && !n.deleting) {
			count++
		}
	}
	return count
}
