package api

import (
	"crypto/sha256"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"github.com/localsnap/localsnap/fsm"
)

func TestPageShowsTheClustersSettings(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.createVolumes(t, "/v")
	b := browse(t, w)
	_, text, _ := b.submit("/do/name-cluster", "Cluster", " ")
	checkPage(t, "an empty name", text, []string{"the name is empty"}, nil)
	b.submit("/do/name-cluster", "Cluster", "<i>lab")
	_, text, _ = b.submit("/do/recycle-time", "Time", "259200")
	checkPage(t, "the settings", text, []string{"<dd><bdi>&lt;i&gt;lab</bdi>", "<dd>3 days"}, []string{"<i>"})

	w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte("ann")), User: "ann"}})
	b.submit("/login", "token", "ann")
	for _, path := range b.followLinks("/") {
		_, text, _ := b.get(path)
		checkPage(t, path, text, []string{" - &lt;i&gt;lab - localsnap</title>", "</svg><bdi>&lt;i&gt;lab</bdi>"}, []string{"<i>", "/settings"})
	}
	_, text, _ = b.get("/do/delete?File=/v")
	checkPage(t, "a user's deletion", text, []string{"restore it for 3 days."}, nil)
	for _, path := range []string{"/settings", "/do/name-cluster", "/do/recycle-time", "/do/set-heartbeat", "/do/remove-webhook", "/do/limit?File=/v", "/do/restart", "/do/create-token", "/do/quota"} {
		if status, _, _ := b.get(path); status != http.StatusForbidden {
			t.Errorf("a user gets %s with the status %d", path, status)
		}
	}
}

// No page contains the URL of a notification, whether the cluster has accepted or rejected it.
func TestPageConcealsNotificationURLs(t *testing.T) {
	t.Parallel()
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/s3cret" {
			http.Error(w, "unknown: "+r.URL.Path, http.StatusNotFound)
		}
	}))
	defer receiver.Close()
	secrets := []string{"s3cret", receiver.Listener.Addr().String()}
	b := browse(t, newWorld(t, func(*fsm.Settings) {}))
	for _, kind := range []string{"webhook", "heartbeat"} {
		form := "/do/set-" + kind
		for _, bad := range []string{receiver.URL + "/s3cret/wrong", "ftp://s3cret", "s3cret", receiver.URL + "/s3cret\nx", receiver.URL + "/s3cret%zz", "http://s3cret:x/"} {
			_, text, _ := b.submit(form+"?URL="+url.QueryEscape(bad), "URL", bad)
			checkPage(t, bad, text, []string{`class="refusal"`}, secrets)
		}
		_, text, at := b.submit(form, "URL", receiver.URL+"/s3cret")
		checkPage(t, form, text+at, []string{"Remove the " + kind}, secrets)
	}
	for _, path := range []string{"/settings", "/events", "/nodes", "/do/set-webhook", "/do/set-heartbeat", "/do/remove-webhook", "/do/remove-heartbeat"} {
		_, text, _ := b.get(path)
		checkPage(t, path, text, []string{"</main>"}, append(secrets, "set a webhook", "complete an upgrade"))
	}
	b.submit("/do/remove-webhook")
	_, text, _ := b.submit("/do/remove-heartbeat")
	checkPage(t, "after the removal", text, []string{"Set a webhook", "Set a heartbeat"}, nil)
	_, text, _ = b.get("/events")
	checkPage(t, "the events", text, []string{"set a webhook"}, nil)
}

func TestPageStatesAnEventOnce(t *testing.T) {
	t.Parallel()
	w := oneNode{world: newWorld(t, func(*fsm.Settings) {})}
	events := []struct{ what, why, title, reason string }{
		{"drive m1:2 is too slow", "drive m1:2 (/dev/sdb) is slow: 9.5 ms per sync. Writes wait.", "drive m1:2 (/dev/sdb) is slow", "9.5 ms per sync. Writes wait."},
		{"replicas are resyncing", "replicas of 5% of the data are resyncing. Wait.", "replicas of 5% of the data are resyncing", "Wait."},
		{"writes are blocked", "5% of the data has one replica. Clients wait.", "writes are blocked", "5% of the data has one replica. Clients wait."},
		{"/v was deleted", "requested by ann", "/v was deleted", "requested by ann"},
	}
	var rows []string
	for _, e := range events {
		w.must(t, fsm.RecordEvents{Events: []fsm.Event{{Key: e.what, Severity: fsm.Warning, What: e.what, Why: e.why}}})
		rows = append(rows, `"event">`+e.title+`<td class="reason">`+e.reason)
	}
	b := browse(t, w)
	_, text, _ := b.get("/events")
	checkPage(t, "the events", text, rows, nil)
	_, text, _ = b.get("/drive?name=m1:2")
	checkPage(t, "the drive", text, rows[:1], nil)
}

func TestPageFiltersEvents(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	for _, severity := range []fsm.Severity{fsm.Problem, fsm.Warning, fsm.Note} {
		w.must(t, fsm.RecordEvents{Events: []fsm.Event{{Key: string(severity), Severity: severity, What: "some " + string(severity)}}})
	}
	b := browse(t, w)
	_, text, _ := b.get("/events?severity=warning")
	checkPage(t, "the warnings", text, []string{"some warning", `value="warning" selected`}, []string{"some problem", "some note"})
	_, text, _ = b.get("/events?severity=resolved")
	checkPage(t, "the resolutions", text, []string{"Nothing matches the filters"}, []string{"some "})
}
