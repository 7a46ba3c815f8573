package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// commandsOnDev runs a cluster until the test ends. The function that it returns executes a command there, checks its exit
// code and that its output has a text, and returns the output.
func commandsOnDev(t *testing.T) (expect func(code int, text string, args ...string) string) {
	return commandsAt(t, freePorts(t))
}

// commandsAt is commandsOnDev for a cluster at a port. Its gateway is at port+40.
func commandsAt(t *testing.T, port int) (expect func(code int, text string, args ...string) string) {
	dev := []string{"dev", "--data", filepath.Join(t.TempDir(), "dev"), fmt.Sprint("--api-port=", port), fmt.Sprint("--nbd-port=", port+40)}
	launch.Run(t, func(ctx context.Context) error { return run(ctx, dev, io.Discard, io.Discard) })
	return func(code int, text string, args ...string) string {
		t.Helper()
		var out strings.Builder
		args = append(args, "--user=root", "--timeout=1m", "--servers="+address.Loopback(port).String())
		if got := execute(t.Context(), args, &out, &out); got != code || !strings.Contains(out.String(), text) {
			t.Fatalf("%q: exit code %d, want %d and %q: %s", args, got, code, text, &out)
		}
		return out.String()
	}
}

// useBucket makes the commands of a test use an S3 server, and an allow-list of their own.
func useBucket(t *testing.T, bucket http.Handler) {
	server := httptest.NewServer(bucket)
	t.Cleanup(server.Close)
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL": server.URL, "AWS_ENDPOINT_URL_S3": server.URL, "AWS_REGION": "us-east-1", "AWS_EC2_METADATA_DISABLED": "true",
		"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "LOCALSNAP_REPOSITORIES": filepath.Join(t.TempDir(), "repositories.conf"),
	} {
		t.Setenv(name, value)
	}
}

func TestNewBucketNeedsAKey(t *testing.T) {
	tier.Full(t)
	bucket, key := new(placetest.Memory), filepath.Join(t.TempDir(), "key")
	useBucket(t, bucket.S3())
	if err := run(t.Context(), []string{"backup", "key", key}, io.Discard, io.Discard); err != nil {
		t.Fatal(err)
	}
	expect := commandsOnDev(t)
	expect(0, "", "copyset", "list", "--wait")
	expect(0, "", "volume", "create", "/v", "1G")
	for _, command := range [][]string{{"backup", "job", "set", "nightly"}, {"backup", "create", "--init", "/v"}, {"backup", "create", "--init", "--all"}} {
		expect(1, "add --unencrypted", append(command, "s3://bucket/plain")...)
		expect(2, "excludes --key", append(command, "s3://bucket/plain", "--unencrypted", "--key", key)...)
	}
	if objects := bucket.Objects(); len(objects) > 0 {
		t.Fatalf("the refused commands have stored %d objects", len(objects))
	}

	// Only the creation needs the flag.
	if _, err := (repository{}).open(t.Context(), "s3://bucket/plain", &encryption{Unencrypted: true}, nil); err != nil {
		t.Fatal(err)
	}
	if _, err := (repository{}).open(t.Context(), "s3://bucket/plain", new(encryption), nil); err != nil {
		t.Fatal(err)
	}
	expect(0, "", "backup", "job", "set", "nightly", "s3://bucket/plain")

	// A repository gets the key that the allow-list has for it.
	if err := os.WriteFile(os.Getenv("LOCALSNAP_REPOSITORIES"), []byte("[s3://bucket/listed]\nLOCALSNAP_BACKUP_KEY="+key), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := (repository{}).open(t.Context(), "s3://bucket/listed", new(encryption), nil); err != nil {
		t.Fatal(err)
	}
	if _, err := (repository{Key: key}).open(t.Context(), "s3://bucket/listed", nil, nil); err != nil {
		t.Error(err)
	}
}

// Only a job that prunes needs the right to delete.
func TestJobSetWarnsIfItCannotDelete(t *testing.T) {
	tier.Full(t)
	var denies atomic.Bool
	bucket := new(placetest.Memory).S3()
	useBucket(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete && denies.Load() {
			http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
			return
		}
		bucket.ServeHTTP(w, r)
	}))
	expect := commandsOnDev(t)
	const warning = "warning: these credentials cannot delete"
	set := []string{"backup", "job", "set", "nightly", "s3://bucket/site"}
	if out := expect(0, "", append(set, "--unencrypted")...); strings.Contains(out, warning) {
		t.Errorf("with the right to delete: %s", out)
	}
	denies.Store(true)
	expect(0, warning, set...)
	expect(0, "", "backup", "job", "remove", "nightly")
	if out := expect(0, "", "backup", "job", "set", "standby", "s3://bucket/site", "--follow"); strings.Contains(out, warning) {
		t.Errorf("for a follow job: %s", out)
	}
}

// TestJobCommandsNameWhatIsLeft follows the advice of the commands that set, run and remove a job.
func TestJobCommandsNameWhatIsLeft(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	expect := commandsOnDev(t)
	original, copied, list := t.TempDir(), t.TempDir(), "--repositories="+filepath.Join(t.TempDir(), "repositories.conf")
	expect(0, "", "copyset", "list", "--wait")
	expect(0, "", "volume", "create", "/v", "1G")
	expect(0, "", "backup", "create", "/v", original, "--init")
	expect(0, "", "backup", "job", "set", "local", original, list)
	expect(1, "no runner can serve job local", "backup", "job", "run", "local")

	if err := os.CopyFS(copied, os.DirFS(original)); err != nil {
		t.Fatal(err)
	}
	expect(1, "is a copy of", "backup", "job", "set", "offsite", copied, list)
	if err := os.Remove(filepath.Join(copied, "localsnap-backups")); err != nil {
		t.Fatal(err)
	}
	expect(0, "", "backup", "job", "set", "offsite", copied, list, "--init")

	removal := expect(0, "/v@backup-", "backup", "job", "remove", "local")
	_, command, _ := strings.Cut(removal, "  localsnap ")
	command, _, _ = strings.Cut(command, "\n")
	expect(0, "", strings.Fields(command)...)
}

func TestRetiringTheLastRunnerWarns(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	a := new(access)
	a.err = &out
	warnOfLastRunner(a, []client.BackupJob{{Name: "alone", Runners: []string{"m1"}}, {Name: "spread", Runners: []string{"m1", "m2"}}}, "m1")
	if !strings.Contains(out.String(), "job alone") || strings.Contains(out.String(), "spread") {
		t.Errorf("the warnings are %q", &out)
	}
}

func TestAllowListSuppliesTheKey(t *testing.T) {
	dir, list := t.TempDir(), filepath.Join(t.TempDir(), "repositories.conf")
	t.Setenv("LOCALSNAP_REPOSITORIES", list)
	key := filepath.Join(t.TempDir(), "key")
	if err := run(t.Context(), []string{"backup", "key", key}, io.Discard, io.Discard); err != nil {
		t.Fatal(err)
	}
	if _, err := (repository{Key: key}).open(t.Context(), dir, new(encryption), nil); err != nil {
		t.Fatal(err)
	}
	if err := run(t.Context(), []string{"backup", "list", dir}, io.Discard, io.Discard); err == nil {
		t.Error("the repository opens without its key")
	}
	if err := os.WriteFile(list, fmt.Appendf(nil, "[%s]\nLOCALSNAP_BACKUP_KEY=%s\n", dir, key), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := run(t.Context(), []string{"backup", "list", dir}, io.Discard, io.Discard); err != nil {
		t.Error(err)
	}
}

func TestBackupAgeNeedsAClearUnit(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]backupAge{"never": 0, "90min": 5400, "1h30m": 5400, "2m30s": 150, "300s": 300, "180d": 180 * 86400, "1w 1d": 8 * 86400} {
		var got backupAge
		if err := got.UnmarshalText([]byte(text)); err != nil || got != want {
			t.Errorf("%q is %d seconds, want %d: %v", text, got, want, err)
		}
	}
	for _, text := range []string{"6m", "6 m", "1.5m", "1y6m", "1m15d", "6M", "6mo", "30", "+30", "0", "0s", "-1h"} {
		if new(backupAge).UnmarshalText([]byte(text)) == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

func TestZoneOfANewJob(t *testing.T) {
	link := filepath.Join(t.TempDir(), "localtime")
	if err := os.Symlink("../usr/share/zoneinfo/Asia/Shanghai", link); err != nil {
		t.Fatal(err)
	}
	for setting, want := range map[string]string{
		"Asia/Shanghai": "Asia/Shanghai", ":Asia/Shanghai": "Asia/Shanghai", ":/usr/share/zoneinfo/Asia/Shanghai": "Asia/Shanghai", ":" + link: "Asia/Shanghai",
		"": "UTC", ":": "UTC", "UTC0": "UTC",
		"CST-8": "", "Asia/Shangai": "", // refused
	} {
		t.Setenv("TZ", setting)
		p, err := (&backupJobSet{Name: "nightly", Place: "/mnt/backup"}).plan(nil)
		if p.Zone != want || (err != nil) != (want == "") {
			t.Errorf("TZ=%s gives the zone %q, want %q: %v", setting, p.Zone, want, err)
		}
	}
}

// A timer learns from the exit code that its backups cannot be restored.
func TestBackupFailsWithArchivedPieces(t *testing.T) {
	tier.Full(t)
	var archived atomic.Bool
	bucket := new(placetest.Memory).S3()
	useBucket(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case archived.Load() && strings.Contains(r.URL.Query().Get("prefix"), "pieces"):
			io.WriteString(w, "<ListBucketResult><Contents><Key>site/pieces/cold</Key><StorageClass>GLACIER</StorageClass></Contents></ListBucketResult>")
		case strings.HasSuffix(r.URL.Path, "pieces/cold"):
			http.Error(w, "<Error><Code>InvalidObjectState</Code></Error>", http.StatusForbidden)
		default:
			bucket.ServeHTTP(w, r)
		}
	}))
	port := freePorts(t)
	t.Setenv("LOCALSNAP_GATEWAY", address.Loopback(port+40).String())
	expect := commandsAt(t, port)
	expect(0, "", "copyset", "list", "--wait")
	expect(0, "", "volume", "create", "/v", "1G")
	expect(0, "backed up", "backup", "create", "/v", "s3://bucket/site", "--init", "--unencrypted")

	archived.Store(true)
	for _, what := range []string{"/v", "--all"} {
		if out := expect(1, "a restore would fail", "backup", "create", what, "s3://bucket/site"); !strings.Contains(out, "backed up") {
			t.Errorf("the backup of %s was not stored: %s", what, out)
		}
	}
}

// Only root's form of the command can permit an expiry, and a value that the cluster has stored does not.
func TestExpiryOfJobIsInForceOrRefused(t *testing.T) {
	tier.Full(t)
	useBucket(t, new(placetest.Memory).S3())
	port := freePorts(t)
	servers := address.Loopback(port).String()
	expect := commandsAt(t, port)
	set := []string{"backup", "job", "set", "nightly"}
	withRepository := slices.Concat(set, []string{"s3://bucket/site", "--unencrypted"})
	wantExpiry := func(want string) {
		t.Helper()
		polltest.Await(t, "the expiry "+want, func() bool {
			return regexp.MustCompile(`Expire deleted:? +` + want).MatchString(expect(0, "", "backup", "job", "list", "nightly"))
		})
	}

	expect(0, "", "copyset", "list", "--wait")
	launch.Run(t, func(ctx context.Context) error {
		return run(ctx, []string{"backup", "runner", "--name=r", "--servers=" + servers, "--gateway=" + address.Loopback(port+40).String()}, io.Discard, io.Discard)
	})
	expect(0, "", withRepository...)
	expect(1, "localsnap backup job set nightly s3://bucket/site --expire-deleted 30d", append(set, "--expire-deleted=30d")...)
	expect(1, "no effect", append(withRepository, "--no-allow", "--expire-deleted=30d")...)

	api := client.New(servers) // as the command of version 0.14.0 did
	jobs, err := api.ListBackupJobs(t.Context(), client.ListBackupJobsRequest{})
	if err != nil {
		t.Fatal(err)
	}
	plan := jobs.Jobs[0].BackupPlan
	plan.ExpireDeleted = 30 * 86400
	if err := api.SetBackupJob(t.Context(), client.SetBackupJobRequest{Name: "nightly", BackupPlan: plan}); err != nil {
		t.Fatal(err)
	}
	expect(0, "", withRepository...)
	wantExpiry("never")

	expect(0, "", append(withRepository, "--expire-deleted=30d")...)
	wantExpiry("30d\n")
	expect(0, "minimum", append(set, "--expire-deleted=7d")...)
	wantExpiry("30d, ")
}
