package api

import (
	"crypto/sha256"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

var firstCell = regexp.MustCompile(`<tr>\s*<td>(?:<input [^>]*>)?(?:<a [^>]*>)?<bdi>([^<]*)</bdi>`)

// rows returns the names in the first column of the tables at path, and the page.
func (b *browser) rows(path string) (names, text string) {
	b.t.Helper()
	status, text, _ := b.get(path)
	if status != http.StatusOK {
		b.t.Fatalf("%s: status %d: %s", path, status, text)
	}
	for _, m := range firstCell.FindAllStringSubmatch(text, -1) {
		names += " " + html.UnescapeString(m[1])
	}
	return strings.TrimSpace(names), text
}

func TestPageSearchesAndSorts(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateDir{User: "ann", Path: "/ci"})
	for i := range 60 {
		w.must(t, fsm.CreateVolume{User: "ann", Path: fmt.Sprintf("/ci/run%02d", i), Size: uint64(1+i) << 30})
	}
	w.must(t, fsm.CreateVolume{User: "bob", Path: "/Run59", Size: 1 << 30})
	for _, name := range []string{"b1", "a2", "c1"} {
		w.must(t, fsm.CreateSnapshot{User: "bob", Path: "/Run59", Name: name, UUID: uuid.New()})
	}
	b := browse(t, w)
	for path, want := range map[string]string{
		"/volumes?q=run59":                  "Run59 ci/run59",
		"/volumes?q=run59&sort=-size":       "ci/run59 Run59",
		"/volumes?q=59+BOB":                 "Run59",
		"/volumes?q=59&dir=/ci":             "run59",
		"/volumes?q=%3Cb%3E":                "",
		"/volumes?dir=/ci&from=58":          "run58 run59",
		"/volumes?q=59&sort=x&from=9999":    "",
		"/volume?file=/Run59":               "c1 a2 b1",
		"/volume?file=/Run59&sort=name&q=1": "b1 c1",
	} {
		if got, text := b.rows(path); got != want || strings.Contains(text, "<b>") {
			t.Errorf("%s lists %q, want %q", path, got, want)
		}
	}
	// A heading sorts the whole directory, and the next page continues that order.
	_, text := b.rows("/volumes?dir=/ci")
	_, text = b.rows(linkTo(t, text, "Size"))
	if got, _ := b.rows(linkTo(t, text, "Next")); !strings.HasPrefix(got, "run09 run08") {
		t.Errorf("the second page by size lists %q", got)
	}
	if got, _ := b.rows(linkTo(t, text, "Size")); !strings.HasPrefix(got, "run00 run01") {
		t.Errorf("the reverse order lists %q", got)
	}
}

func TestPageSettingsForms(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	b := browse(t, w)
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/saved", Size: 1 << 30})
	if got, text := b.rows("/backups"); got != "/saved" || !strings.Contains(text, "<td>never<td>") {
		t.Errorf("without backups, the page is %s", text)
	}
	backUp(t, w, "ann", "/saved")
	for _, step := range []struct {
		path  string
		typed []string // nil: only look
		shows string
	}{
		{"/do/create", []string{"File", "/v", "Size", "2.2G", "Owner", "ann"}, "Volume created. 2.2G is rounded up to 3 GiB."},
		{"/do/schedule?File=/v", []string{"Every", "5400", "Keep", "all"}, "invalid retention policy"},
		{"/do/schedule?File=/v", []string{"Every", "300", "Keep", "90m"}, "90min for minutes"},
		{"/do/schedule?File=/v", []string{"Every", "5400", "Keep", "7d,6mo"}, "every 90 minutes, keeping the newest of each of the last 7 days and 6 months"},
		{"/do/schedule?File=/v", nil, `value="5400" selected`},
		{"/do/schedule?File=/v", nil, `value="7d,6mo"`},
		{"/schedules", nil, "90 minutes"},
		{"/do/schedule?File=/v", []string{"Every", "86400", "Keep", "7d", "At", "noon"}, "invalid time of day"},
		{"/do/schedule?File=/v", []string{"Every", "86400", "Keep", "7d", "At", "02:00 "}, "every day at 02:00 UTC, keeping"},
		{"/do/schedule?File=/v", nil, `value="02:00"`},
		{"/schedules", nil, "day at 02:00 UTC"},
		{"/volumes", nil, "every day at 02:00 UTC"},
		{"/do/schedule?File=/v", []string{"Every", "86400", "Keep", "7d", "At", ""}, "every day, keeping"},
		{"/do/remove-schedule?File=/v", []string{}, "Set a schedule"},
		{"/do/expect-backup?File=/v", []string{"MaxAge", "7200"}, "Backup deadline set."},
		{"/backups", nil, "2 hours"},
		{"/do/quota", []string{"Name", "ann", "Size", "50G", "Used", "lots"}, "invalid size"},
		{"/do/quota", []string{"Name", "ann", "Size", "50G", "Used", "20G"}, "</meter> 50 GiB"},
		{"/do/quota?Name=ann", nil, `name="Used" value="20G"`},
		{"/do/quota", []string{"Name", "ann", "Size", "", "Used", "30G"}, "4.0 GiB<td>none"},
		{"/quotas", nil, "30 GiB"},
		{"/do/change-pool?Name=none", nil, "pool none does not exist"},
		{"/do/delete-pool?Name=default", []string{}, `class="refusal"`},
	} {
		_, text, _ := b.get(step.path)
		if step.typed != nil {
			_, text, _ = b.submit(step.path, step.typed...)
		}
		if !strings.Contains(text, step.shows) {
			t.Errorf("%s with %q does not show %q: %s", step.path, step.typed, step.shows, text)
		}
	}
}

// backUp records a backup of a volume.
func backUp(t *testing.T, w *world, user, path string) {
	t.Helper()
	id := uuid.New()
	w.must(t, fsm.CreateSnapshot{User: user, Path: path, Name: "backed up", UUID: id, Time: uint64(epoch.UnixMicro())})
	if _, text, _ := browse(t, w).get(servicePath + "?Version=1.5&Action=RecordBackup&User=" + url.PathEscape(user) + "&UUID=" + id.String()); !strings.Contains(text, `"Code":"0"`) {
		t.Fatal(text)
	}
}

// Lists show a user nothing of other users, and the administrators' forms have no effect.
func TestPageListsArePrivate(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	for _, user := range []string{"ann", "bob"} {
		path := "/<i>" + user
		w.must(t, fsm.CreateVolume{User: user, Path: path, Size: 1 << 30})
		w.must(t, fsm.SetSchedule{User: user, Path: path, Every: 3600_000_000, Keep: "1"})
		backUp(t, w, user, path)
	}
	w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte("secret")), User: "ann"}})
	b := browse(t, w)
	b.submit("/login", "token", "secret")
	for path, want := range map[string]string{"/volumes?q=i>": "<i>ann", "/schedules": "/<i>ann", "/backups": "/<i>ann", "/quotas": "ann", "/pools": "default"} {
		if got, text := b.rows(path); got != want || strings.Contains(text, "bob") || strings.Contains(text, "<i>") {
			t.Errorf("%s lists %q, want %q: %s", path, got, want, text)
		}
	}
	for _, path := range []string{"/do/quota?Name=bob", "/do/schedule?File=/<i>bob", "/do/expect-backup?File=/<i>bob", "/do/create-pool"} {
		if status, _, _ := b.get(path); status != http.StatusForbidden {
			t.Errorf("%s: status %d, want 403", path, status)
		}
	}
	if status, _, _ := b.submit("/do/quota", "Name", "ann", "Size", "1T"); status != http.StatusConflict {
		t.Errorf("a user sets a quota: status %d, want 409", status)
	}
}

func TestPagePoolForms(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	p := &play{t: t, world: w, uuids: map[string]string{}}
	p.event([]string{"pool", "default"})
	p.event([]string{"pool", "ssd"})
	b := browse(t, w)
	if _, text, _ := b.get("/do/create"); !strings.Contains(text, `<option value="ssd"`) {
		t.Errorf("the form offers no pool: %s", text)
	}
	b.submit("/do/create", "File", "/slow", "Size", "1G", "Owner", "ann", "Pool", "default")
	b.submit("/do/create", "File", "/fast", "Size", "1G", "Owner", "ann", "Pool", "ssd")
	for path, want := range map[string]string{"/volumes?q=ssd": "fast", "/volumes?sort=pool": "slow fast", "/pools": "default ssd"} {
		if got, _ := b.rows(path); got != want {
			t.Errorf("%s lists %q, want %q", path, got, want)
		}
	}
	if status, text, _ := b.submit("/do/delete-pool?Name=ssd"); status != http.StatusConflict {
		t.Errorf("deleting a pool with a volume: status %d: %s", status, text)
	}
}

// createPools creates two pools on one drive: default, which is unavailable for lack of replicas, and ssd, which needs only one.
func (w *world) createPools(t *testing.T) {
	t.Helper()
	(&play{t: t, world: w}).event([]string{"pool", "default"})
	w.addSSDPool(t)
}

// addSSDPool adds the pool ssd, on the chunkserver of the default pool.
func (w *world) addSSDPool(t *testing.T) {
	t.Helper()
	set := chunk.Copyset{Epoch: 1, Primary: 1, Replicas: 1, Members: []chunk.Member{{Chunkserver: 1, State: chunk.InSync}}}
	w.fsm.View(func(s *fsm.State) error {
		set.ID, _, _ = s.NextRange()
		return nil
	})
	w.must(t, fsm.AddPool{Name: "ssd", Replicas: 1, Copysets: []chunk.Copyset{set}})
}

func TestPageFiltersVolumes(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.createPools(t)
	w.must(t, fsm.CreateDir{User: "ann", Path: "/team"})
	w.createVolumes(t, "/a", "/team/b", "/deleted")
	w.must(t, fsm.CreateVolume{User: "bob", Path: "/z", Size: 1 << 30, Pool: "ssd"})
	w.must(t, fsm.Delete{User: "ann", Path: "/deleted"})
	b := browse(t, w)
	for path, want := range map[string]string{
		"/volumes":                        "a team/b z",
		"/volumes?dir=/":                  "a team z",
		"/volumes?pool=ssd":               "z",
		"/volumes?pool=default&q=b":       "team/b",
		"/volumes?owner=ann&sort=-name":   "team/b a",
		"/volumes?owner=an":               "",
		"/volumes?owner=bob&pool=default": "",
		"/volumes?health=unhealthy":       "a team/b z",
		"/volumes?health=healthy":         "",
	} {
		if got, _ := b.rows(path); got != want {
			t.Errorf("%s lists %q, want %q", path, got, want)
		}
	}
	_, text := b.rows("/volumes?pool=default")
	checkPage(t, "the filters", text, []string{`<option value="ssd">`, `<option value="bob">`, `<option value="default" selected>`}, nil)
	if got, _ := b.rows(linkTo(t, text, "Name")); got != "a team/b" {
		t.Errorf("sorting drops the filter: %q", got)
	}
}

func TestPageRenamesAndLimits(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.createVolumes(t, "/v", "/taken")
	b := browse(t, w)
	for _, step := range []struct {
		path  string
		typed []string // nil: only look
		shows string
	}{
		{"/do/rename?File=/v", []string{"Destination", "/taken"}, "/taken already exists"},
		{"/do/rename?File=/v", []string{"Destination", "/w"}, "<h1><bdi>w</bdi>"},
		{"/do/limit?File=/w", []string{"IOPS", "many"}, "invalid number of operations"},
		{"/do/limit?File=/w", []string{"IOPS", "500", "Bandwidth", "1.5M", "Burst", "10"}, "500 operations/s, 1.5 MiB/s"},
		{"/do/limit?File=/w", nil, `name="Burst" value="10"`},
		{"/do/limit?File=/w", []string{"IOPS", "", "Bandwidth", "1.5 MiB"}, "<dd>1.5 MiB/s"},
		{"/do/limit?File=/w", []string{"Burst", "10"}, "Set a limit"},
	} {
		_, text, _ := b.get(step.path)
		if step.typed != nil {
			_, text, _ = b.submit(step.path, step.typed...)
		}
		checkPage(t, step.path, text, []string{step.shows}, nil)
	}
}

func TestPageOffersOnlyWhatCanWork(t *testing.T) {
	t.Parallel()
	w := oneNode{world: newWorld(t, func(*fsm.Settings) {})}
	w.createPools(t)
	w.createVolumes(t, "/open", "/busy", "/parent", "/again")
	w.must(t, fsm.Delete{User: "ann", Path: "/again"})
	w.createVolumes(t, "/again")
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/parent", Name: "s", UUID: uuid.New()})
	w.must(t, fsm.Clone{User: "ann", Path: "/parent", Name: "s", Destination: "/flat", UUID: uuid.New()})
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/open", Name: "s", UUID: uuid.New()})
	w.must(t, fsm.Attach{Path: "/busy", Gateway: "g"})
	w.must(t, fsm.Attach{Path: "/open", Gateway: "g"})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/fast", Size: 1 << 30, Pool: "ssd"})
	w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/fast", Name: "s", UUID: uuid.New()})
	w.must(t, fsm.Clone{User: "ann", Path: "/fast", Name: "s", Destination: "/clone", Lazy: true, UUID: uuid.New()})
	b := browse(t, w)
	_, bin, _ := b.get("/volumes?dir=/RecycleBin")
	_, deleted, _ := b.get(html.UnescapeString(regexp.MustCompile(`/volume\?file=[^"]+`).FindString(bin)))
	deletedID := regexp.MustCompile(`name="ID" value="([^"]+)"`).FindStringSubmatch(bin)[1]
	for path, want := range map[string]struct{ present, absent string }{
		"/bulk/restore?ID=" + deletedID:         {"/again exists again", "<button"},
		"/do/move?File=/open":                   {"cannot pause", "<button"},
		"/do/move?File=/again":                  {`value="ssd"`, `value="default"`},
		"/do/move?File=/fast":                   {"no other pool", "<button"},
		"/volume?file=/fast":                    {"/do/rename", "/do/move"},
		"/do/create-pool":                       {`<option value="default/1"`, `<option value="default/2"`},
		"/do/create":                            {`value="ssd"`, `value="default"`},
		"/do/create-token":                      {`type="hidden" name="Admin"`, `name="ReadOnly"`},
		"/do/rollback?File=/open&Name=s":        {"is attached", "<button"},
		"/do/rollback?File=/fast&Name=s":        {"<button", "not possible"},
		"/do/extend?File=/flat":                 {"is being flattened", "<button"},
		"/do/move?File=/parent":                 {"has clones", "<button"},
		linkTo(t, deleted, "Restore"):           {"/again exists again", "<button"},
		"/pools":                                {"/do/change-pool", "/do/delete-pool"},
		"/do/delete?File=/busy":                 {"is attached", "<button"},
		"/do/delete-snapshot?File=/fast&Name=s": {"it has 1 clone", "<button"},
		"/do/retire?Name=m1":                    {`name="Degraded"`, `name="Dead"`},
		"/do/add-node":                          {"does not use TLS", "<button"},
	} {
		_, text, _ := b.get(path)
		checkPage(t, path, text, []string{want.present}, []string{want.absent})
	}
}

func TestPageRefusesDamagedAndUnfinishedVolumes(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	p := &play{t: t, world: w}
	p.event([]string{"pool", "default"})
	w.createVolumes(t, "/lost")
	p.event([]string{"chunkserver"})
	p.event([]string{"degrade"})
	w.must(t, fsm.AcceptLoss{Lost: []chunk.ChunkserverID{1}, Recreate: true, Confirm: true})
	w.addSSDPool(t)
	w.createVolumes(t, "/intact", "/incomplete")
	format := fsm.Reserve{User: "ann", Path: "/incomplete", Machine: "m", Device: "a", UUID: uuid.New()}
	w.must(t, format)
	w.must(t, fsm.MarkVolume{User: "ann", Reservation: format.UUID, Mark: fsm.Formatting})
	restore := fsm.Reserve{User: "ann", Path: "/standby", Machine: "m", Device: "b", UUID: uuid.New()}
	w.must(t, fsm.CreateStandby{Reserve: restore, Owner: "ann", Cluster: "c", Source: "s", Size: 1 << 30})
	b := browse(t, w)
	for path, want := range map[string]struct{ present, absent string }{
		"/do/clone?File=/lost":      {"lost with a drive", "<button"},
		"/do/clone?File=/intact":    {"<button", "not possible"},
		"/do/move?File=/standby":    {"only after a failover", "<button"},
		"/do/move?File=/incomplete": {"is incomplete", "<button"},
		"/do/move?File=/intact":     {"<button", "not possible"},
	} {
		_, text, _ := b.get(path)
		checkPage(t, path, text, []string{want.present}, []string{want.absent})
	}
}

func TestPageSortsNamesNaturally(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte("secret")), User: "old-1", Admin: true}})
	for _, name := range []string{"old-1", "old-10", "old-2"} {
		w.must(t, fsm.CreateVolume{User: name, Path: "/" + name, Size: 1 << 30})
		w.must(t, fsm.CreateSnapshot{User: "old-1", Path: "/old-1", Name: name, UUID: uuid.New()})
		w.must(t, fsm.SetSchedule{User: name, Path: "/" + name, Every: 3600e6, Keep: "1"})
		w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte(name)), User: name}})
	}
	b := browse(t, w)
	b.submit("/login", "token", "secret")

	inOrder := regexp.MustCompile(`(?s)old-1</bdi>.*old-2</bdi>.*old-10</bdi>`)
	for _, path := range []string{
		"/volumes", "/volumes?dir=/", "/volumes?sort=-size", "/volumes?sort=owner", "/volume?file=/old-1&sort=name",
		"/schedules", "/backups", "/quotas", "/users", "/tokens",
	} {
		_, text := b.rows(path)
		if _, table, _ := strings.Cut(text, "<tbody>"); !inOrder.MatchString(table) {
			t.Errorf("%s is not in the natural order:\n%s", path, table)
		}
	}
	_, text := b.rows("/volumes")
	checkPage(t, "the filter", text, []string{`>old-2<option value="old-10">`}, nil)
}
