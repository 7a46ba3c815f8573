package fleet

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// TestSuspects: a copy that contradicts itself is out as soon as another one is there
// that is consistent, and is rebuilt last, in steps that the metadata servers
// accept.
func TestSuspects(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name                 string
		config, chunkservers string
		suspects             []chunk.ChunkserverID
		want                 string // the states that members go through
	}{
		{"a secondary, and the third was late", "iio", "ppp", []chunk.ChunkserverID{2}, "ios isi iii"},
		{"a secondary, and the third is away", "iio", "ppf", []chunk.ChunkserverID{2}, "ios iso iio"},
		{"a secondary, and the third may be back", "iio", "ppa", []chunk.ChunkserverID{2}, "ios"},
		{"the primary, and the third was late", "iio", "ppp", []chunk.ChunkserverID{1}, "ois sii iii"},
		{"a secondary of three", "iii", "ppp", []chunk.ChunkserverID{2}, "ioi isi iii"},
		{"both secondaries", "iii", "ppp", []chunk.ChunkserverID{2, 3}, "ioi iso iis iii"},
		{"a secondary, and the other is away", "iii", "ppf", []chunk.ChunkserverID{2}, "ioi"},
		{"a secondary that is away", "iio", "pfp", []chunk.ChunkserverID{2}, "ios ioi"},
		{"a secondary, and the primary may be back", "iio", "app", []chunk.ChunkserverID{2}, ""},
		{"the only one in sync", "ioo", "ppp", []chunk.ChunkserverID{1}, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			state, err := fsm.Open(filepath.Join(t.TempDir(), "fsm.db"))
			if err != nil {
				t.Fatal(err)
			}
			defer state.Close()
			do := func(command fsm.Command) {
				t.Helper()
				if err := state.Apply([]fsm.LogEntry{{Index: state.Applied() + 1, Data: fsm.Encode(command, fsm.Format)}})[0].Err; err != nil {
					t.Fatal(err)
				}
			}
			for i := range byte(len(tc.config)) {
				do(fsm.RegisterChunkserver{Store: uuid.NewSHA1(uuid.Nil, []byte{i}), Address: "n"})
			}
			config := testConfig(tc.config)
			config.Epoch = 1
			do(fsm.CreatePool{Name: "p", Copysets: []chunk.Copyset{config}})

			f := New(Config{Copies: copies})
			f.copysets = []chunk.Copyset{config}
			now := time.Now()
			var trail []string
			for range 10 {
				o := outlook{copies: copies, chunkservers: seen(tc.chunkservers)}
				f.sessions = map[chunk.ChunkserverID]*Session{config.Primary: {Sign: wire.Heartbeat{Reports: []wire.Report{told(config, o.chunkservers, tc.suspects)}}}}
				o.reports, o.suspects = f.reports(now), f.suspects
				o.behind = f.allBehind()
				changes, _ := o.plan([]chunk.Copyset{config})
				if len(changes) == 0 {
					break
				}
				do(fsm.Reconfigure{Pool: "p", Copysets: changes})
				for _, m := range changes[0].Members {
					if before := config.Member(m.Chunkserver); before.State != chunk.InSync && m.State == chunk.InSync {
						tc.suspects = slices.DeleteFunc(tc.suspects, func(id chunk.ChunkserverID) bool { return id == m.Chunkserver })
					}
				}
				config = changes[0]
				f.copysets = changes
				trail = append(trail, states(config))
			}
			if got := strings.Join(trail, " "); got != tc.want {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

// told is what the primary reports: no member is resynced beside a suspect.
func told(config chunk.Copyset, chunkservers map[chunk.ChunkserverID]serverStatus, suspects []chunk.ChunkserverID) wire.Report {
	r := wire.Report{Copyset: config.ID, Epoch: config.Epoch}
	for _, m := range config.Members {
		if m.State == chunk.InSync && slices.Contains(suspects, m.Chunkserver) {
			r.Suspects = append(r.Suspects, m.Chunkserver)
		}
	}
	for _, m := range config.Members {
		if m.State == chunk.Syncing && chunkservers[m.Chunkserver].standing == present && len(r.Suspects) == 0 {
			r.Synced = append(r.Synced, m.Chunkserver)
		}
	}
	r.Lagging = r.Suspects
	return r
}

// states shows the states of members as testConfig takes them.
func states(config chunk.Copyset) (text string) {
	for _, m := range config.Members {
		text += fmt.Sprint(m.State)[:1]
	}
	return text
}

// TestAwayIsNotSlow: a member that keeps others waiting is slow only if it is there, and
// can be trusted.
func TestAwayIsNotSlow(t *testing.T) {
	t.Parallel()
	now := time.Now()
	for _, tc := range []struct {
		name  string
		plant func(*Fleet, *wire.Heartbeat)
		want  bool
	}{
		{"there", func(*Fleet, *wire.Heartbeat) {}, true},
		{"not connected", func(f *Fleet, _ *wire.Heartbeat) { delete(f.sessions, 2) }, false},
		{"silent", func(f *Fleet, _ *wire.Heartbeat) { f.lastContact[2] = now.Add(-2 * silenceTimeout) }, false},
		{"out of the primary's reach", func(_ *Fleet, s *wire.Heartbeat) { s.Silent = []chunk.ChunkserverID{2} }, false},
		{"in an earlier epoch", func(_ *Fleet, s *wire.Heartbeat) { s.Reports[0].Epoch-- }, false},
		{"restarted", func(f *Fleet, _ *wire.Heartbeat) { f.sessions[2].Chunkserver.Incarnation++ }, false},
		{"a suspect", func(_ *Fleet, s *wire.Heartbeat) { s.Reports[0].Suspects = []chunk.ChunkserverID{2} }, false},
	} {
		primary := &Session{Sign: wire.Heartbeat{Reports: []wire.Report{{Epoch: 5, Lagging: []chunk.ChunkserverID{2}}}}}
		f := New(Config{Copies: copies})
		f.copysets = []chunk.Copyset{testConfig("iii")}
		f.sessions = map[chunk.ChunkserverID]*Session{1: primary, 2: {}}
		f.sessions[2].Chunkserver.Incarnation = f.copysets[0].Member(2).Incarnation
		f.lastContact[2] = now
		tc.plant(f, &primary.Sign)
		f.reports(now)
		if got := f.backoffs[2].ends.After(now); got != tc.want {
			t.Errorf("%s: rests: %v", tc.name, got)
		}
	}
}

// TestRest: who fails to keep up again and again is left alone for longer and longer.
func TestRest(t *testing.T) {
	t.Parallel()
	now := time.Now()
	r := backoff{}.lagging(now)
	if r.length != minBackoff || r.slow(now) {
		t.Fatalf("at first: %+v", r)
	}
	if again := r.lagging(now.Add(time.Second)); again.length != r.length || again.ends != r.ends {
		t.Errorf("while it rests: %+v", again)
	}
	for want := 2 * minBackoff; r.length < maxBackoff; want = min(2*want, maxBackoff) {
		now = r.ends.Add(time.Minute)
		if r = r.lagging(now); r.length != want || r.ends != now.Add(want) || !r.slow(now) {
			t.Fatalf("rests for %v, want %v", r.length, want)
		}
	}
	now = r.ends.Add(backoffExpiry)
	if r.slow(now) || r.lagging(now).length != minBackoff {
		t.Errorf("is not trusted again")
	}
}

// TestRefused: a copy that there was no room for is kept from there for a while, and
// forgotten when that has long been over.
func TestRefused(t *testing.T) {
	t.Parallel()
	f, s, now := New(Config{}), NewSession(), time.Now()
	f.Register(now, s, fsm.Chunkserver{ID: 3}, wire.Register{})
	f.Heartbeat(s, wire.Heartbeat{Crowded: []chunk.CopysetID{7}})
	for _, step := range []struct {
		later        time.Duration
		refused, all int
	}{{0, 1, 1}, {minBackoff, 0, 1}, {backoffExpiry, 0, 0}} {
		now = now.Add(step.later)
		if got := f.refused(now); len(got) != step.refused || len(f.refusals) != step.all {
			t.Errorf("after %v more: %v, of %v", step.later, got, f.refusals)
		}
	}
}

// TestDiskThatFillsAgainAndAgain: a copy comes back soon when a full disk has room again, and
// later each time that the disk fills up again; at once if writes wait for it.
func TestDiskThatFillsAgainAndAgain(t *testing.T) {
	t.Parallel()
	f, s, now := New(Config{Copies: copies, Patience: time.Minute}), NewSession(), time.Now()
	config := testConfig("iio")
	f.copysets = []chunk.Copyset{config}
	f.Register(now, s, fsm.Chunkserver{ID: 3, Incarnation: 1}, wire.Register{})
	back := func() bool {
		o := outlook{copies: copies, chunkservers: seen("ppp"), refused: f.refused(now)}
		next, ok := o.decide(config)
		return ok && next.Members[2].State == chunk.Syncing
	}
	say := func(full bool) {
		now = now.Add(time.Second)
		f.Hear(now, s)
		f.Heartbeat(s, wire.Heartbeat{Full: full})
	}
	for _, rest := range []time.Duration{minBackoff, 2 * minBackoff, 4 * minBackoff} {
		for range 100 {
			say(true)
		}
		full := now
		say(false)
		for ; !back(); say(false) {
		}
		if got := now.Sub(full); got != rest {
			t.Errorf("is back after %v, want %v", got, rest)
		}
	}
	say(true)
	say(false)
	o := outlook{copies: copies, chunkservers: seen("pfp"), refused: f.refused(now)}
	o.chunkservers[2] = serverStatus{standing: away}
	if next, _ := o.decide(config); next.Members[2].State != chunk.Syncing {
		t.Error("rests while writes wait for it")
	}
}

// A long backoff ends early for a disk that is no member only if that disk has gained much space.
func TestPlentyOfSpaceShortensBackoff(t *testing.T) {
	t.Parallel()
	for free, want := range map[uint64]bool{300: true, 400: true, 500: false} {
		f, s, now := New(Config{Copies: copies}), NewSession(), time.Now()
		f.copysets = []chunk.Copyset{testConfig("iio")}
		f.Register(now, s, fsm.Chunkserver{ID: 4}, wire.Register{})
		f.Heartbeat(s, wire.Heartbeat{Used: 1000 - free, Free: free})
		long := backoff{length: maxBackoff, ends: now.Add(maxBackoff)}
		f.refusals[copyID{0, 4}] = refusal{backoff: long, outright: long, tooFew: freeBytes{300, 300}}
		f.refused(now)
		if got := f.refused(now.Add(plentyBackoff))[copyID{0, 4}]; got != want {
			t.Errorf("with %d free instead of 300, it is still refused: %v", free, got)
		}
	}
}

// TestWhoHasLessRoomIsNotAsked: when one has refused a copy, others are not asked for it that have
// no more room. Members are, as they may lack little.
func TestWhoHasLessRoomIsNotAsked(t *testing.T) {
	t.Parallel()
	f, now := New(Config{Copies: copies}), time.Now()
	f.copysets = []chunk.Copyset{testConfig("iio")}
	for id, free := range map[chunk.ChunkserverID]uint64{3: 10, 4: 50, 5: 50, 6: 51} {
		s := NewSession()
		f.Register(now, s, fsm.Chunkserver{ID: id}, wire.Register{})
		sign := wire.Heartbeat{Free: free}
		if id == 4 {
			sign.Crowded = []chunk.CopysetID{0}
		}
		f.Heartbeat(s, sign)
	}
	if got, want := f.refused(now), map[copyID]bool{{0, 4}: true, {0, 5}: true}; !maps.Equal(got, want) {
		t.Errorf("refused: %v, want %v", got, want)
	}
}

// marginFleet returns a Fleet whose one copyset has the members 1 to 3, of which 3 is out.
// say lets a second pass, and delivers a heartbeat.
func marginFleet() (f *Fleet, now *time.Time, say func(chunk.ChunkserverID, wire.Heartbeat)) {
	f, now = New(Config{Copies: copies, Patience: time.Hour}), new(time.Now())
	f.copysets = []chunk.Copyset{testConfig("iio")}
	return f, now, func(id chunk.ChunkserverID, sign wire.Heartbeat) {
		*now = now.Add(time.Second)
		if f.sessions[id] == nil {
			f.Register(*now, NewSession(), fsm.Chunkserver{ID: id, Incarnation: 1}, wire.Register{})
		}
		f.Hear(*now, f.sessions[id])
		f.Heartbeat(f.sessions[id], sign)
	}
}

// A replica leaves a disk that is in its margin, and so frees that margin. If it returned at once, it would
// move back and forth forever.
func TestReplicaStaysOffMargin(t *testing.T) {
	t.Parallel()
	f, now, say := marginFleet()
	for _, want := range []time.Duration{minBackoff, 2 * minBackoff, 4 * minBackoff} {
		say(1, wire.Heartbeat{Free: 10, Margin: 20})
		inMargin := *now
		for f.refused(*now)[copyID{0, 1}] {
			say(1, wire.Heartbeat{Free: 30, Margin: 20})
		}
		if got := now.Sub(inMargin); got != want {
			t.Errorf("the replica may return after %v, want %v", got, want)
		}
	}
}

// The margin of a small disk exceeds the share that optional moves leave free. They must not fill the disk up to it.
func TestSmallDiskNearMarginIsTight(t *testing.T) {
	t.Parallel()
	for free, want := range map[uint64]space{79: marginal, 90: tight, 170: ample} {
		if got := spaceOf(&wire.Heartbeat{Used: 400 - free, Free: free, Margin: 80}); got != want {
			t.Errorf("with %d of 400 bytes free, the space is %d, want %d", free, got, want)
		}
	}
}

// A replica does not fit outside the margin of disk 3. Disk 4 has fewer free bytes, but more outside its margin, so it
// is tried. Disk 5 has no more outside its margin, and is not.
func TestRefusalComparesSpaceOutsideMargins(t *testing.T) {
	t.Parallel()
	f, now, say := marginFleet()
	say(4, wire.Heartbeat{Used: 80, Free: 18, Margin: 2})
	say(5, wire.Heartbeat{Used: 975, Free: 25, Margin: 20})
	say(3, wire.Heartbeat{Used: 975, Free: 25, Margin: 20, NeedMargin: []chunk.CopysetID{0}})
	if got, want := f.refused(*now), map[copyID]bool{{0, 3}: true, {0, 5}: true}; !maps.Equal(got, want) {
		t.Errorf("refused: %v, want %v", got, want)
	}
}

// A member that has found corruption in its own journal is taken out. Its drive is not blamed for losing writes.
func TestCorruptSuspectIsNotForgetful(t *testing.T) {
	t.Parallel()
	r := newRig(smallCase{config: testConfig("iii"), pool: 3})
	second := []chunk.ChunkserverID{2}
	r.report = wire.Report{Epoch: r.config.Epoch, Suspects: second, Lagging: second, Corrupt: second}
	next, _ := r.decide()
	if why := r.fleet.Why([]chunk.Copyset{next}); why != "chunkserver 2 is out, as it has a corrupt entry in its journal" {
		t.Errorf("the step is explained as %q", why)
	}
	if r.fleet.Presences(rigTime)[2].Forgetful {
		t.Error("the drive counts as forgetful")
	}
}
