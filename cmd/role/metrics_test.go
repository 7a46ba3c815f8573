package role

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cmd/role/scrape"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/sleep"
)

// scrapeRoles returns the metrics of one instance of each role.
func scrapeRoles(t *testing.T, d *Dev) (leader, chunkserver, gateway scrape.Metrics) {
	t.Helper()
	ask := func(c *http.Client, base string) scrape.Metrics {
		m, err := scrape.Role(t.Context(), c, base)
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	for _, s := range d.servers {
		if m := ask(http.DefaultClient, "http://"+s.api.Addr().String()); m.Sum("localsnap_raft_state", "state", "leader") == 1 {
			leader = m
		}
	}
	return leader, ask(AdminClient(filepath.Join(d.Dir, "chunkserver1")), "http://admin"), ask(AdminClient(d.gateway.Dir), "http://admin")
}

// After a mixed workload, the roles export exactly the documented metrics, with correct values.
func TestMetrics(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for !metricsAreRight(t) {
		t.Log("the leader has changed, and with it what is counted: once more")
	}
}

// metricsAreRight runs the scenario on a new cluster. It returns false if the leader changed
// meanwhile.
func metricsAreRight(t *testing.T) (steady bool) {
	t.Helper()
	d := &Dev{Version: "7.8"}
	users := d.start(t)
	leader, _, _ := scrapeRoles(t, d)
	term := leader.Sum("localsnap_raft_term")
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}))
	must(users.SetBackupJob(ctx, client.SetBackupJobRequest{Name: "nightly", BackupPlan: client.BackupPlan{Repository: "/mnt/backup"}}))
	must(users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/golden", Size: 1}))
	first, err := users.EnableImages(ctx, client.EnableImagesRequest{User: "ann", File: "/golden"})
	must(err)
	v, err := d.gateway.session.Attach(ctx, wire.Open{Path: "/v"})
	must(err)
	data := make([]byte, 1<<20)
	must(v.WriteAt(ctx, data, 0))
	_, err = v.Read(ctx, 0, uint64(len(data)))
	must(err)
	_, err = users.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: "/v", Name: "s"})
	must(err)
	_, err = users.Clone(ctx, client.CloneRequest{User: "ann", File: "/v", Name: "s", Destination: "/c"})
	must(err)
	must(users.Flatten(ctx, client.FlattenRequest{User: "ann", File: "/c"}))
	if err := users.Flatten(ctx, client.FlattenRequest{User: "ann", File: "/none"}); !client.Refused(err, client.NotExist) {
		t.Fatal(err)
	}

	polltest.Await(t, "a gateway of this version to be listed", func() bool { // by a leader that has begun meanwhile, too
		open, err := users.ListAttachments(ctx, client.ListAttachmentsRequest{})
		must(err)
		return len(open.Gateways) == 1 && open.Gateways[0].Version == d.Version
	})
	polltest.Await(t, "the latency of the write and the read to be listed", func() bool {
		open, err := users.GetAttachments(ctx, client.VolumeAttachmentsRequest{User: "ann", File: "/v"})
		must(err)
		timings := open.Attachments[0].Timings
		return timings != nil && latency.Timings(*timings).Count() == 2
	})

	var chunkserver, gateway scrape.Metrics
	// The flatten, the measurement of used space and the health checks run in the background.
	// Each check scrapes five roles, so polltest.Await would check too often.
	must(sleep.Until(ctx, 500*time.Millisecond, func() (bool, error) {
		leader, chunkserver, gateway = scrapeRoles(t, d)
		if leader.Sum("localsnap_raft_term") != term {
			return true, nil
		}
		_, judged := leader["localsnap_findings"]
		return judged && leader.Sum("localsnap_job_chunks_total", "kind", "flatten") > 0 && leader.Sum("localsnap_taken_bytes", "user", "ann") > 0 &&
			leader.Sum("localsnap_copysets_degraded") == 0, nil // a busy machine can drop a replica briefly
	}))
	if leader.Sum("localsnap_raft_term") != term {
		return false
	}
	for _, is := range []struct {
		role   scrape.Metrics
		want   float64
		name   string
		labels []string
	}{
		{leader, float64(first.Snapshots[0].Time) / 1e6, "localsnap_image_save_timestamp_seconds", []string{"volume", "/golden"}},
		{leader, 2, "localsnap_api_requests_total", []string{"action", "CreateFile", "code", "0"}},
		{leader, 1, "localsnap_api_requests_total", []string{"action", "Flatten", "code", "0"}},
		{leader, 1, "localsnap_api_requests_total", []string{"action", "Flatten", "code", "-8"}},
		{leader, 2, "localsnap_api_request_duration_seconds", []string{"action", "Flatten"}},
		{leader, 3, "localsnap_raft_voters", nil},
		{leader, 1, "localsnap_raft_failure_tolerance", nil},
		{leader, 3, "localsnap_chunkservers", []string{"state", "present"}},
		{leader, 64, "localsnap_copysets", nil},
		{leader, 0, "localsnap_copysets_degraded", nil},
		{leader, 192, "localsnap_copies", []string{"state", "in_sync"}},
		{leader, 1, "localsnap_attachments", []string{"mode", "write"}},
		{leader, 1, "localsnap_gateways", nil},
		{leader, 3 << 30, "localsnap_promised_bytes", nil},
		{leader, 3 << 30, "localsnap_pool_provisioned_bytes", []string{"pool", "default"}},
		{leader, 64, "localsnap_pool_copysets", []string{"pool", "default"}},
		{leader, 1, "localsnap_pool_health", []string{"pool", "default"}},
		{leader, 0, "localsnap_pool_health", []string{"pool", "default", "state", "unavailable"}},
		{leader, 1, "localsnap_info", []string{"role", "server"}},
		{gateway, 1, "localsnap_gateway_reads_total", nil},
		{gateway, 1, "localsnap_gateway_read_duration_seconds", nil},
		{gateway, 1 << 20, "localsnap_gateway_written_bytes_total", nil},
		{gateway, 1, "localsnap_gateway_volumes", nil},
		{chunkserver, 1, "localsnap_info", []string{"role", "chunkserver"}},
	} {
		if got := is.role.Sum(is.name, is.labels...); got != is.want {
			t.Errorf("%s %v is %v, want %v", is.name, is.labels, got, is.want)
		}
	}

	text, err := os.ReadFile("../../docs/reference/metrics.md")
	must(err)
	documented := ownMetric.FindAllString(string(text), -1)
	slices.Sort(documented)
	all := []string{"localsnap_certificate_expiry_timestamp_seconds", "localsnap_certificate_troubles"} // see TestSecuredCluster
	all = append(all, "localsnap_store_conversion_ratio")                                               // exported only during a conversion
	holder := scrapeFigures(t, func(f figures) { addressFigures(f, "10.0.0.50", true, true) })
	for _, role := range []scrape.Metrics{leader, chunkserver, gateway, scrapeDrives(t), holder} {
		for name := range role {
			if ownMetric.MatchString(name) {
				all = append(all, name)
			}
		}
	}
	slices.Sort(all)
	if diff := cmp.Diff(slices.Compact(documented), slices.Compact(all)); diff != "" {
		t.Errorf("metrics (-documented +exported):\n%s", diff)
	}
	return true
}

var ownMetric = regexp.MustCompile(`\blocalsnap_[a-z_]+`)

// scrapeDrives returns the metrics of a worn drive, and of one with an odd serial number and no health.
func scrapeDrives(t *testing.T) scrape.Metrics {
	t.Helper()
	drives := []inventory.Drive{{Number: 1, Health: &inventory.Health{BadSectors: 8, Wear: new(91)}}, {Number: 2}}
	drives[0].Serial, drives[1].Serial = "S1", "S\xff"
	drives[1].Journal = &inventory.Journal{Dir: "/j", Hardware: inventory.Hardware{Serial: "J\xff"}, State: inventory.JournalOK, Health: &inventory.Health{Wear: new(12)}}
	return scrapeFigures(t, func(f figures) { driveFigures(f, "m1", drives) })
}

func scrapeFigures(t *testing.T, emit func(figures)) scrape.Metrics {
	t.Helper()
	registry := prometheus.NewRegistry()
	registry.MustRegister(collector(emit))
	server := httptest.NewServer(promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	defer server.Close()
	m, err := scrape.Role(t.Context(), server.Client(), server.URL)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestDriveMetrics(t *testing.T) {
	t.Parallel()
	m := scrapeDrives(t)
	got := []float64{
		m.Sum("localsnap_drive_info", "drive", "m1:1", "serial", "S1"), m.Sum("localsnap_drive_info", "drive", "m1:2", "serial", "S?"),
		m.Sum("localsnap_drive_bad_sectors", "drive", "m1:1"), m.Sum("localsnap_drive_wear_ratio", "drive", "m1:1"),
		m.Sum("localsnap_drive_journal_info", "drive", "m1:2", "device", "/j", "serial", "J?", "state", "ok"), m.Sum("localsnap_drive_journal_wear_ratio", "drive", "m1:2"),
	}
	if want := []float64{1, 1, 8, 0.91, 1, 0.12}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if measured := m["localsnap_drive_wear_ratio"].GetMetric(); len(measured) != 1 {
		t.Errorf("%v have a wear, but only m1:1 reports one", measured)
	}
}
