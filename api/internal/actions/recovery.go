package actions

import (
	"cmp"
	"math"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// deletionsPerPage is the number of IDs in a full reply of GetDeletions.
const deletionsPerPage = 5000

// freedNamesPerPage is the number of names in a full reply of ListFreedNames.
const freedNamesPerPage = 5000

func recordBackup(p *params) operation {
	return just(fsm.RecordBackup{User: p.required("User"), Time: p.now, Snapshot: p.requiredUUID("UUID"), Healed: p.number("Healed", math.MaxUint64, 0)})
}

func expectBackup(p *params) operation {
	c := fsm.ExpectBackup{User: p.required("User"), Path: p.required("File")}
	p.required("MaxAge")
	c.MaxAge = cmp.Or(p.number("MaxAge", math.MaxUint64/second, 0)*second, fsm.NoBackup)
	return just(c)
}

func listOverdueBackups(p *params) operation {
	page, now := p.page(), p.now
	return survey(func(m Metadata, s *fsm.State) (reply, error) {
		gaps := s.BackupGaps(now)
		ids := slices.Concat(gaps.Missing, gaps.Stale)
		answer := &client.OverdueBackupsReply{TotalCount: len(ids), FileInfos: []client.FileInfo{}, Missing: len(gaps.Missing), Pending: gaps.Pending}
		doubtful, err := ownOf(s, fsm.Root, fsm.PageOf(gaps.Doubtful, page))
		if err != nil {
			return nil, err
		}
		answer.DoubtfulCount = len(gaps.Doubtful)
		for _, v := range doubtful {
			answer.Doubtful = append(answer.Doubtful, client.DoubtfulBackups{File: v.Path, Before: v.Healed})
		}
		volumes, err := ownOf(s, fsm.Root, fsm.PageOf(ids, page))
		for _, v := range volumes {
			info := renderVolume(m, s, p.now, v)
			info.Backup = renderBackup(s, v, now)
			answer.FileInfos = append(answer.FileInfos, info)
		}
		return answer, err
	})
}

// renderBackup returns nil while no backups are expected of the owner, unless the volume has a setting to show.
func renderBackup(s *fsm.State, v fsm.Volume, now uint64) *client.BackupState {
	inUse := s.ExpectsBackups(v.User)
	if !inUse && v.BackedUp == 0 && v.BackupAge == 0 {
		return nil
	}
	if s.SkipsBackup(v) {
		return &client.BackupState{Time: v.BackedUp}
	}
	b := &client.BackupState{Time: v.BackedUp, Overdue: inUse && !v.Deleting && now > v.BackupDue()}
	if age := v.MaxBackupAge(); age != fsm.NoBackup {
		b.MaxAge = age / second
	}
	return b
}

func getDeletions(p *params) operation {
	user, from := p.required("User"), p.number("From", math.MaxUint64, 0)
	return query(func(s *fsm.State) (reply, error) {
		found, err := s.Deletions(user, from, deletionsPerPage)
		answer := &client.DeletionsReply{IDs: make([]string, len(found))}
		for i, d := range found {
			answer.IDs[i] = measure.FileID(fsm.Volume{ID: d.Volume, Time: d.Created})
		}
		if len(found) == deletionsPerPage {
			answer.Next = found[len(found)-1].Number + 1
		}
		return answer, err
	})
}

func listFreedNames(p *params) operation {
	from, limit := p.optional("From"), int(cmp.Or(p.number("Limit", freedNamesPerPage, 0), freedNamesPerPage))
	return query(func(s *fsm.State) (reply, error) {
		answer := &client.FreedNamesReply{Names: []client.FreedName{}}
		for i, name := range s.FreedNames(from, limit+1) {
			if i == limit {
				answer.Next = name.User
			} else {
				answer.Names = append(answer.Names, client.FreedName(name))
			}
		}
		return answer, nil
	})
}

func changeOwner(p *params) operation {
	c := fsm.ChangeOwner{Path: p.required("File"), Owner: p.required("Owner")}
	return namingUser(c.Owner, just(c))
}

// createStandby accepts any valid path and owner, because the source may predate the rules for new names.
// Only root can use that to create a name that looks like another.
func createStandby(p *params) operation {
	r := fsm.Reserve{
		User: p.required("User"), Time: p.now, Path: p.required("File"),
		Machine: p.required("Machine"), Device: p.required("Device"), Purpose: p.optional("Purpose"), UUID: uuid.New(),
	}
	c := fsm.CreateStandby{
		Reserve: r, Owner: cmp.Or(p.optional("Owner"), r.User), Cluster: p.required("Cluster"), Source: p.required("Source"),
		Parent: p.uuid("Parent"), FromShare: p.flag("FromShare"), Size: p.volumeSize(), Pool: p.optional("Poolset"),
		Layout: chunk.Layout{Unit: p.number("StripeUnit", math.MaxUint64, 0), Count: p.number("StripeCount", math.MaxUint64, 0)},
	}
	create := change(c, replyReservation)
	if r.User == fsm.Root {
		return create
	}
	names := cmp.Or(fsm.CheckNewPath(r.Path), fsm.CheckNewName(r.Machine), fsm.CheckNewName(r.Device), fsm.CheckNewName(cmp.Or(r.Purpose, r.Device)))
	return naming(names, func(*fsm.State) error { return names }, namingOwner(r.User, create))
}

func beginUpdate(p *params) operation {
	c := fsm.BeginUpdate{
		User: p.required("User"), Reservation: p.requiredUUID("UUID"), Cluster: p.required("Cluster"), Source: p.required("Source"),
		Size: p.volumeSize(), Overwrite: p.flag("Overwrite"),
	}
	return just(c)
}

func commitUpdate(p *params) operation {
	c := fsm.CommitUpdate{
		User: p.required("User"), Reservation: p.requiredUUID("UUID"), Size: p.volumeSize(), ReadOnly: p.flag("Readonly"),
		Base: p.flag("Base"), Name: p.optional("Name"), Encrypted: p.flag("Encrypted"), Stage: p.flag("Stage"), Deleting: p.flag("Deleting"),
	}
	p.required("Time")
	c.Time = p.number("Time", math.MaxInt64, 0)
	c.ImageTime = p.number("ImageTime", math.MaxInt64, 0)
	if fsm.CheckNewSnapshot(c.Name) != nil {
		c.Name = "" // the snapshot is named after its time
	}
	return change(c, func(n fsm.Snapshot) reply { return &client.UUIDReply{UUID: n.UUID.String()} })
}

func commitStaged(p *params) operation {
	c := fsm.CommitStaged{User: p.required("User")}
	for _, text := range p.list("Snapshot") {
		id, err := uuid.Parse(text)
		if err != nil {
			p.fail("parameter Snapshot: %.64q is not a UUID", text)
		}
		c.Snapshots = append(c.Snapshots, id)
	}
	return just(c)
}

func setSourceDeleted(p *params) operation {
	return just(fsm.SetSourceDeleted{User: p.required("User"), Path: p.required("File"), Deleted: p.flag("Deleted")})
}

func activateStandby(p *params) operation {
	return just(fsm.ActivateStandby{User: p.required("User"), Time: p.now, Path: p.required("File"), Failover: p.flag("Failover")})
}

// renderRestored returns nil for a volume that is not linked to a source.
func renderRestored(r fsm.Restored) *client.Restored {
	if r.State == "" {
		return nil
	}
	return &client.Restored{
		State: client.RestoreState(r.State), Cluster: r.Cluster, Source: r.Source, Snapshot: given(r.Snapshot), Time: r.Time, Staged: given(r.Staged),
		SourceDeleted: r.SourceDeleted,
	}
}
