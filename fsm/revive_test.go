package fsm

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// The revived state predates some writes, snapshots, clones and volumes. Heads must show the latest
// writes and snapshots their frozen content, even after the state's garbage is purged, and new
// writes must go on top.
func TestRevive(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	seed := testSeed(t)
	for i := range uint64(20) {
		p := newPlayer(t, rand.New(rand.NewPCG(seed, i)).IntN, open(t))
		for range 80 {
			p.step()
		}
		p.sweep()
		p.apply(RegisterChunkserver{Store: id(1), Address: "a"})
		p.apply(CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}}}})
		var backup bytes.Buffer
		if err := p.f.Backup(&backup); err != nil {
			t.Fatal(err)
		}
		frozen := make(map[uuid.UUID]content)
		for id, n := range p.m.snapshots {
			frozen[id] = n.data
		}
		for range 40 {
			p.goOn()
		}
		latest := make(map[chunk.VolumeID]content)
		for _, v := range p.m.volumes {
			latest[v.id] = v.data
		}

		p.f = reopen(t, backup.Bytes())
		revival := Revive{Time: 1 << 50, Chunkservers: 3}
		p.apply(Upgrade{Format: Format})
		if r := p.apply(revival); r.Err != nil {
			t.Fatal(r.Err)
		}
		p.shows(latest, frozen)
		p.freeAll()
		p.shows(latest, frozen)
		p.overwrite(latest)
		p.shows(latest, frozen)
		before := dump(p.f)
		p.apply(revival)
		p.same("the state after a repetition", before, dump(p.f))
	}
}

func TestReviveRefuses(t *testing.T) {
	t.Parallel()
	f := open(t)
	refused(t, f, Revive{Time: 100, Chunkservers: 2}, BadStatus) // a state without copysets
	do(t, f,
		RegisterChunkserver{Store: id(1), Address: "a"}, RegisterChunkserver{Store: id(2), Address: "b"},
		CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}}}},
		CreateVolume{User: "ann", Time: 100, Path: "/a", Size: gib})
	refused(t, f, Revive{Time: 200}, InvalidArgument)
}

// After a revival, copysets wait for every chunkserver that may have their replicas: those in the
// state and those that report some. These cannot be removed by accident.
func TestAwaited(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format},
		RegisterChunkserver{Store: id(1), Address: "a"}, RegisterChunkserver{Store: id(2), Address: "b"},
		CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}}}},
		Revive{Time: 200, Chunkservers: 3},
		RegisterChunkserver{Store: id(3), Address: "new"}, RegisterChunkserver{Store: id(4), Address: "joined since", Copies: true},
		RegisterChunkserver{Store: id(1), Address: "back"})
	lost := false
	expect := func(number int, ids ...chunk.ChunkserverID) {
		t.Helper()
		f.View(func(s *State) error {
			var awaited []chunk.ChunkserverID
			for _, cs := range s.Chunkservers() {
				if cs.Awaited {
					awaited = append(awaited, cs.ID)
				}
			}
			if _, n := s.Seeking(DefaultPool); n != number || s.Lost(DefaultPool) != lost || !slices.Equal(awaited, ids) || s.Settled() {
				t.Errorf("%d are awaited, %v known, settled: %v; want %d, %v, and not", n, awaited, s.Settled(), number, ids)
			}
			return nil
		})
	}
	expect(3, 1, 2, 4)
	refused(t, f, RemoveChunkserver{Chunkserver: 2}, BadStatus)
	refused(t, f, RemoveChunkserver{Chunkserver: 4}, BadStatus)
	do(t, f, RemoveChunkserver{Chunkserver: 3})
	expect(3, 1, 2, 4)
	refused(t, f, RemoveChunkserver{Lost: true, Chunkserver: 9}, NotExist)
	do(t, f, RemoveChunkserver{Chunkserver: 2, Lost: true})
	expect(2, 1, 4)
	do(t, f, RemoveChunkserver{Chunkserver: 0, Lost: true})
	lost = true
	expect(2, 1, 4)
	do(t, f, Revive{Time: 250, Chunkservers: 2}) // the leader only advances the numbers
	expect(2, 1, 4)
	do(t, f, Revive{Time: 300, Chunkservers: 5, Restore: true})
	lost = false
	expect(5, 1, 4)
	refused(t, f, RemoveChunkserver{Chunkserver: 0}, NotExist)
	do(t, f, RemoveChunkserver{Chunkserver: 0, Lost: true}, RemoveChunkserver{Chunkserver: 0, Lost: true})
	lost = true
	expect(2, 1, 4)
	do(t, f, Reconfigure{Pool: DefaultPool, Copysets: []chunk.Copyset{{Epoch: 301, Primary: 1, Members: []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}}}},
		RemoveChunkserver{Chunkserver: 4})
	if !ask(t, f, func(s *State) (bool, error) { return s.Settled(), nil }) {
		t.Error("copysets have members, but the state is not settled")
	}
}

// Whatever the clock reads, no number is reused: neither one in the state nor one allocated after
// another revival of the same state.
func TestRenewal(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, RegisterChunkserver{Store: id(1), Address: "a"},
		CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}}}},
		CreateVolume{User: "ann", Time: 100, Path: "/a", Size: gib})
	var backup bytes.Buffer
	if err := f.Backup(&backup); err != nil {
		t.Fatal(err)
	}
	const today = 1_800_000_000_000_000
	for _, clocks := range [][2]uint64{{today, today + 1e9}, {today, 0}, {0, 0}, {today, today - 1e9}, {1 << 53, today}, {0, today}} {
		var revived [2]uint64
		for i, clock := range clocks {
			f := reopen(t, backup.Bytes())
			f.View(func(s *State) error { revived[i] = s.Renewal(clock, uint64(1000*i)); return nil })
			do(t, f, Upgrade{Format: Format}, Revive{Time: revived[i], Chunkservers: 1})
			f.View(func(s *State) error {
				promised := chunk.Epoch(revived[0] + 3) // after some changes
				if i == 1 && s.Outdone(promised) {
					revived[1] = Beyond(uint64(promised), 0)
				}
				if s.Outdone(1) || s.Outdone(chunk.Epoch(s.Revived())+1) || !s.Recent(chunk.Epoch(s.Revived())+1) || s.Recent(1) {
					t.Errorf("clocks %v: Outdone or Recent misclassifies an old or current epoch", clocks)
				}
				return nil
			})
			do(t, f, Revive{Time: revived[i], Chunkservers: 1})
			v := do(t, f, CreateVolume{User: "ann", Time: 100, Path: "/b", Size: gib}).(Volume)
			if i == 1 && uint64(v.ID) <= revived[0]+1e9 && uint64(v.ID)+1e9 >= revived[0] {
				t.Errorf("clocks %v: volume %d may reuse an ID issued after the restore at %d", clocks, v.ID, revived[0])
			}
		}
	}
}

// Copysets that were seeking replicas before the upgrade keep doing so, and chunkservers that are
// already connected are awaited too.
func TestUpgradeWhileCopysetsLookForCopies(t *testing.T) {
	t.Parallel()
	f := open(t)
	members := []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}
	do(t, f, RegisterChunkserver{Store: id(1), Address: "a"}, RegisterChunkserver{Store: id(2), Address: "b"},
		CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: members}}},
		Revive{Time: 200, Chunkservers: 2}, Upgrade{Format: Format})
	for _, cs := range ask(t, f, func(s *State) ([]Chunkserver, error) { return s.Chunkservers(), nil }) {
		if !cs.Awaited {
			t.Errorf("chunkserver %d is not awaited", cs.ID)
		}
	}
	refused(t, f, RemoveChunkserver{Chunkserver: 2}, BadStatus)
	do(t, f, RemoveChunkserver{Chunkserver: 2, Lost: true})
	if n := ask(t, f, func(s *State) (int, error) { _, n := s.Seeking(DefaultPool); return n, nil }); n != 1 {
		t.Errorf("%d chunkservers are awaited, want the one that is left", n)
	}
}

// reopen opens a backup.
func reopen(t *testing.T, backup []byte) *FSM {
	t.Helper()
	path := filepath.Join(t.TempDir(), "backup")
	if err := os.WriteFile(path, backup, 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	f.db.NoSync = true
	t.Cleanup(func() { f.Close() })
	return f
}

// goOn applies a command that destroys no data.
func (p *player) goOn() {
	p.time++
	switch path := p.existing(false); p.intn(11) {
	case 0:
		c := CreateVolume{User: "ann", Time: p.time, Path: p.path(), Size: gib}
		p.expect(c)(p.m.createVolume(c))
	case 1, 2:
		c := CreateSnapshot{User: "ann", Time: p.time, Path: path, Name: p.name(), UUID: p.uuid()}
		c.Writer = p.writer(c.Path)
		p.expect(c)(p.m.createSnapshot(c))
	case 3:
		c := p.clone()
		p.expect(c)(p.m.clone(c))
	case 4:
		c := Attach{Path: path, Gateway: "g", Session: id(1)}
		p.expect(c)(p.m.attach(Reattach{Attach: c}))
	case 5:
		c := Rename{User: "ann", Path: path, Destination: p.path()}
		p.expect(c)(p.m.rename(c))
	case 6:
		p.sweep()
	case 9:
		c := Flatten{User: Root, Path: path}
		p.expect(c)(p.m.flatten(c))
	case 10:
		p.f.View(p.begin)
		p.flatten()
	default:
		p.write()
	}
}

// shows checks the contents of all heads and snapshots.
func (p *player) shows(latest map[chunk.VolumeID]content, frozen map[uuid.UUID]content) {
	p.t.Helper()
	if err := p.f.Check(); err != nil {
		p.t.Fatalf("Check: %v", err)
	}
	p.f.View(func(s *State) error {
		for _, v := range all[Volume](s) {
			if !v.Purging {
				p.same("content of "+v.Path, latest[v.ID], p.read(s.headView(v)))
			}
		}
		for _, n := range all[Snapshot](s) {
			// A hidden one may have gone with the last clone that was flattened.
			if n.Status == SnapshotDone && !n.Hidden {
				p.same("content of snapshot "+n.UUID.String(), frozen[n.UUID], p.read(s.snapshotView(n)))
			}
		}
		return nil
	})
}

// freeAll does all purges that the state asks for.
func (p *player) freeAll() {
	p.apply(Sweep{Time: 1})
	for work := (Purge{}); ; work = (Purge{}) {
		p.f.View(func(s *State) error {
			if volumes := s.Purges(0, 100); len(volumes) > 0 {
				work, _ = s.Purge(volumes[0])
			}
			return nil
		})
		if work.Volume.ID == 0 {
			return
		}
		p.free(work)
		if r := p.apply(work.Done()); r.Err != nil {
			p.t.Fatal(r.Err)
		}
	}
}

// overwrite attaches every volume again and writes to it.
func (p *player) overwrite(latest map[chunk.VolumeID]content) {
	var held []Attachment
	var volumes []Volume
	p.f.View(func(s *State) error {
		held, volumes = s.Attachments(), all[Volume](s)
		return nil
	})
	for _, a := range held {
		p.apply(Detach{Attachment: a.ID})
	}
	for _, v := range volumes {
		r := p.apply(Attach{Path: v.Path})
		if r.Err != nil {
			continue // deleted, or can only be read
		}
		c := r.Value.(Grant)
		if c.Token.Attachment <= 1<<50 {
			p.t.Fatalf("the new writer of %s has the token %v", v.Path, c.Token)
		}
		p.stamp++
		b, data := p.intn(blocks), latest[v.ID]
		p.put(v.ID, c.Token.Seq, b, p.stamp)
		data[b] = p.stamp
		latest[v.ID] = data
	}
}

// After a revival another disk may hold a reservation, so it is kept but unusable until a takeover
// confirms it.
func TestReservationsAfterARevival(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, RegisterChunkserver{Store: id(1), Address: "a"},
		CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}}}},
		CreateVolume{User: "ann", Path: "/a", Size: gib},
		Reserve{User: "ann", Path: "/a", Machine: "m", Device: "d", UUID: id(2)},
		Revive{Time: 100, Chunkservers: 1})
	refused(t, f, Claim{Reservation: id(2)}, Reserved)
	refused(t, f, Attach{Path: "/a"}, Reserved)
	do(t, f, TakeOver{User: "ann", UUID: id(2)})
	refused(t, f, Claim{Reservation: id(2)}, Occupied) // by writers that are not known
	do(t, f, Detach{Attachment: ask(t, f, func(s *State) (uint64, error) { return s.Attachments()[0].ID, nil })}, Claim{Reservation: id(2)})
}

func TestSnapshotNumbersOmitRevivals(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint64][]uint64{11: {1, 1 << 50, 1<<50 + 1}, 12: {1, 2, 3}} {
		f := open(t)
		do(t, f, Upgrade{Format: format}, RegisterChunkserver{Store: id(1), Address: "a"},
			CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}}}},
			CreateVolume{User: "ann", Path: "/a", Size: gib})
		snapshot := func(n uint64) {
			for _, a := range ask(t, f, func(s *State) ([]Attachment, error) { return s.Attachments(), nil }) {
				do(t, f, Detach{Attachment: a.ID, Seq: 1}) // the placeholder of a revival
			}
			do(t, f, CreateSnapshot{User: "ann", Path: "/a", Name: id(n).String(), UUID: id(n)})
		}

		snapshot(1)
		do(t, f, Revive{Time: 1 << 50, Chunkservers: 1})
		snapshot(2)
		do(t, f, Upgrade{Format: Format}, Revive{Time: 1 << 51, Chunkservers: 1})
		snapshot(3)

		for i, number := range want {
			n := ask(t, f, func(s *State) (Snapshot, error) { return s.SnapshotByUUID("ann", id(uint64(i+1)), "") })
			if n.Number() != number {
				t.Errorf("first revived in format %d: snapshot %d has the number %d, want %d", format, i+1, n.Number(), number)
			}
		}
	}
}
