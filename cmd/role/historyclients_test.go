package role

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

const (
	historyStep = 15 * time.Second
	usualLag    = 2 * time.Millisecond
	clientDepth = 8
)

// A measuredFleet has one client, whose measurements it compares with the history.
type measuredFleet struct {
	*fleet
	drives []*laggingDrive
	client timedClient
}

// A loadPhase covers whole steps of the history.
type loadPhase struct {
	name     string
	from, to time.Time
}

// loadFigures describes the writes of a phase. Its times are in milliseconds.
type loadFigures struct{ writes, mean, longest float64 }

// The history agrees with an NBD client's own measurements. With -v, the test prints both.
func TestHistoryMatchesItsClients(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		f := startMeasuredFleet(t)
		gateway := f.serveNBDOnPipes()
		time.Sleep(historyStep) // the leader's first reading yields no sample

		f.setLag(usualLag)
		short := f.phase("short attachments", func() {
			for range 3 {
				f.client.connect(t, gateway, "/v")
				f.must(f.client.write(clientDepth))
				f.client.conn.Close()
				time.Sleep(time.Second)
			}
		})

		f.client.connect(t, gateway, "/v")
		defer f.client.conn.Close()
		normal := f.load("normal", func() {})
		limited := f.load("limit", func() {
			f.limit(10)
			time.Sleep(historyStep)
			f.limit(0)
		})
		slow := f.load("slow drive", func() {
			f.drives[1].lag.Store(int64(80 * time.Millisecond))
			time.Sleep(5 * time.Second)
			f.setLag(usualLag)
		})

		f.setLag(0) // a reconfiguration holds a mutex during its write, which would stop virtual time
		drivesOff := f.load("drives off", func() { f.withoutDrives(func() { time.Sleep(12 * time.Second) }) })
		newLeader := f.load("new leader", func() { f.withoutDrives(f.changeLeader) })
		allOff := f.load("all off", func() { f.withoutDrives(func() { f.withoutServers(90 * time.Second) }) })

		for _, p := range []loadPhase{short, normal, limited, slow, drivesOff} {
			measured, recorded := f.measured(p), f.recorded(p)
			f.compare(p.name+": writes", measured.writes, recorded.writes)
			f.compare(p.name+": mean ms", measured.mean, recorded.mean)
			f.compare(p.name+": longest ms", measured.longest, recorded.longest)
		}
		for _, p := range []loadPhase{newLeader, allOff} { // the counters have a gap there
			f.compare(p.name+": longest ms", f.measured(p).longest, f.recorded(p).longest)
		}
		f.compareDrives(slow, 2)
		for _, hours := range []uint64{1, 24, 7 * 24, 30 * 24, 365 * 24} {
			f.compareOutages(hours)
		}
	})
}

func startMeasuredFleet(t *testing.T) *measuredFleet {
	f := &measuredFleet{fleet: startServers(t, Server{}, nil)}
	f.chunkservers, f.stores = make([]*running, devChunkservers), make(map[int]store.Options)
	for i := range f.chunkservers {
		options := f.storeOf(i)
		drive := &laggingDrive{FS: options.FS}
		options.FS = drive
		f.stores[i] = options
		f.drives = append(f.drives, drive)
		f.startChunkserver(i)
		f.awaitRegistered(chunk.ChunkserverID(i + 1))
	}

	f.session = connectGateway(t, address.Controls(f.addresses), "gateway", nil)
	f.await("a volume", func() bool {
		return f.users.CreateFile(t.Context(), client.CreateFileRequest{User: "ann", File: "/v", Size: 1}) == nil
	})
	return f
}

func (f *measuredFleet) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *measuredFleet) setLag(lag time.Duration) {
	for _, d := range f.drives {
		d.lag.Store(int64(lag))
	}
}

func (f *measuredFleet) limit(iops uint64) {
	f.must(f.users.LimitFile(f.t.Context(), client.LimitFileRequest{User: "ann", File: "/v", Limit: client.Limit{IOPS: iops}}))
}

func (f *measuredFleet) changeLeader() {
	next := (f.leader() + 1) % devServers
	f.must(f.users.TransferLeadership(f.t.Context(), client.TransferLeadershipRequest{ID: f.members[next].ID}))
	time.Sleep(2 * time.Second)
}

func (f *measuredFleet) withoutDrives(meanwhile func()) {
	for i := range f.chunkservers {
		f.stop(&f.chunkservers[i])
	}
	meanwhile()
	for i := range f.chunkservers {
		f.startChunkserver(i)
	}
}

func (f *measuredFleet) withoutServers(d time.Duration) {
	for i := range f.servers {
		f.stop(&f.servers[i])
	}
	time.Sleep(d)
	for i := range f.servers {
		f.startServer(i)
	}
}

// phase runs work, and waits for the sample that has its last heartbeat.
func (f *measuredFleet) phase(name string, work func()) loadPhase {
	from := time.Now().Truncate(historyStep)
	work()
	to := time.Now().Add(3 * time.Second).Truncate(historyStep).Add(historyStep)
	time.Sleep(time.Until(to) + time.Second)
	return loadPhase{name, from, to}
}

// load is a phase in which the client writes before, during and after a fault.
func (f *measuredFleet) load(name string, fault func()) loadPhase {
	return f.phase(name, func() {
		writing := launch.Go(func(ctx context.Context) (err error) {
			for err == nil && ctx.Err() == nil {
				err = f.client.write(clientDepth)
				time.Sleep(500 * time.Millisecond)
			}
			return err
		})
		time.Sleep(2 * time.Second)
		fault()
		time.Sleep(2 * time.Second)
		f.must(writing.Stop())
	})
}

func (p loadPhase) period() client.HistoryPeriod {
	return client.HistoryPeriod{Seconds: uint64(p.to.Sub(p.from).Seconds()), End: uint64(p.to.UnixMicro())}
}

func (f *measuredFleet) measured(p loadPhase) (m loadFigures) {
	var total float64
	for _, w := range f.client.writes {
		if w.ended.After(p.from) && w.ended.Before(p.to) {
			m.writes++
			total += 1000 * w.took().Seconds()
			m.longest = max(m.longest, 1000*w.took().Seconds())
		}
	}
	m.mean = total / m.writes
	return m
}

func (f *measuredFleet) recorded(p loadPhase) loadFigures {
	ranking, err := f.users.GetRanking(f.t.Context(), client.RankingRequest{HistoryPeriod: p.period()})
	f.must(err)
	if len(ranking.Volumes) != 1 {
		f.t.Fatalf("%s: the active volumes are %+v", p.name, ranking.Volumes)
	}

	v := ranking.Volumes[0]
	figures := loadFigures{mean: float64(v.Latency) / 1000, longest: float64(v.LatencyMax) / 1000}
	if v.Rate != nil {
		figures.writes = v.Rate.Writes * p.to.Sub(p.from).Seconds()
	}
	return figures
}

// compare requires that the history is within 1% of the client.
func (f *measuredFleet) compare(what string, measured, recorded float64) {
	f.t.Helper()
	f.t.Logf("%-32s client %9.1f   history %9.1f", what, measured, recorded)
	if measured == 0 || math.Abs(recorded-measured) > measured/100 {
		f.t.Errorf("%s: the history differs from the client", what)
	}
}

// compareDrives checks that each drive has stored all writes of a phase, and that the history names the slowest.
func (f *measuredFleet) compareDrives(p loadPhase, slowest uint64) {
	ranking, err := f.users.GetRanking(f.t.Context(), client.RankingRequest{HistoryPeriod: p.period()})
	f.must(err)
	if len(ranking.Drives) != len(f.drives) || ranking.Drives[0].Chunkserver != slowest {
		f.t.Errorf("the slowest drives are %+v", ranking.Drives)
	}
	for _, d := range ranking.Drives {
		f.compare(fmt.Sprint(p.name, ": writes of drive ", d.Chunkserver), f.measured(p).writes, d.Rate.StoredWrites*p.to.Sub(p.from).Seconds())
	}
}

// compareOutages checks that the graph of the last hours has a span for each long wait of the client, and no others.
func (f *measuredFleet) compareOutages(hours uint64) {
	h, err := f.users.GetHistory(f.t.Context(), client.HistoryRequest{User: "ann", File: "/v", HistoryPeriod: client.HistoryPeriod{Seconds: hours * 3600}})
	f.must(err)
	spans := func(what string) []client.HistoryMark {
		return slices.DeleteFunc(slices.Clone(h.Marks), func(m client.HistoryMark) bool { return !m.Outage || !strings.Contains(m.What, what) })
	}

	var waits []timedWrite // the longest of each batch that hung
	for batch := range slices.Chunk(f.client.writes, clientDepth) {
		if last := batch[clientDepth-1]; last.took() > 10*time.Second {
			waits = append(waits, last)
		}
	}
	hangs := spans("hung")
	if len(waits) < 2 || len(hangs) != len(waits) || len(spans("no leader for 1m3")) != 1 {
		f.t.Fatalf("the client has waited at %v, but the outages are %+v", waits, spans(""))
	}

	for i, w := range waits {
		f.compare(fmt.Sprintf("last %d h: outage %d, seconds", hours, i+1), w.took().Seconds(), float64(hangs[i].End-hangs[i].Time)/1e6)
		if began := time.UnixMicro(int64(hangs[i].Time)); began.Sub(w.began).Abs() > time.Second {
			f.t.Errorf("the outage began at %v, but its span at %v", w.began, began)
		}
	}
}
