package showcase

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// overflows lists the parts of a page that need sideways scrolling.
const overflows = `document.querySelectorAll("details").forEach((e) => e.open = true);
	[...document.querySelectorAll("html, .card, td")]
		.filter((e) => e.scrollWidth > e.clientWidth + 1)
		.map((e) => e.scrollWidth + " of " + e.clientWidth + " pixels: " + e.innerText.slice(0, 60))`

// addLoad completes the rows of the volumes, because the site has no clients.
const addLoad = `document.querySelectorAll("[data-label=Activity]:not(:has(div))").forEach((cell) =>
	cell.innerHTML += '<div class="whole">reads 999.9 MiB/s</div><div class="whole">writes 999.9 MiB/s</div>');
	document.querySelectorAll(".volumes [data-label=Used]").forEach((cell) => cell.textContent = "1022.9 GiB");`

// fillRows sets the notifications, and creates a volume that has a long value in each column.
func (s site) fillRows(t *testing.T) {
	const path, owner = "/pvc-0b7f3c1e-52a4-4d0b-9c57-7e1d2f6a8b90", "kubernetesproduction"
	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(receiver.Close)
	ctx, api := t.Context(), client.New(strings.TrimPrefix(s.url, "http://"))
	defer api.HTTP.CloseIdleConnections()

	polltest.Await(t, "a volume", func() bool {
		return api.CreateFile(ctx, client.CreateFileRequest{User: owner, File: path, Size: 1023, PoolSet: "scratch"}) == nil
	})
	snapshot, snapshotErr := api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: owner, File: path, Name: "backup", MadeBy: client.ByBackup})
	_, diskErr := api.CreateReservation(ctx, client.CreateReservationRequest{User: owner, File: path, Machine: "worker17.frankfurt.example.com", Device: "d"})
	err := errors.Join(snapshotErr, diskErr,
		api.RecordBackup(ctx, client.RecordBackupRequest{User: fsm.Root, UUID: snapshot}),
		api.LabelFile(ctx, client.LabelFileRequest{User: owner, File: path, Label: "monitoring/prometheus-server-data"}),
		api.SetSchedule(ctx, client.SetScheduleRequest{User: owner, File: path, Every: 15 * 60, Keep: "24h,7d,4w"}),
		api.SetWebhook(ctx, client.SetWebhookRequest{URL: receiver.URL}),
		api.SetHeartbeat(ctx, client.SetWebhookRequest{URL: receiver.URL}),
	)
	if err != nil {
		t.Fatal(err)
	}
}

// checkLayout checks that pages with full rows fit a phone, the narrowest window that has tables, and a large one.
func (s site) checkLayout(b browser) {
	s.fillRows(b.t)
	for _, page := range []string{"settings", "users", "events", "history?period=week", "nodes", "schedules", "backups", "volumes"} {
		b.do(chromedp.Navigate(s.url + "/" + page))
		for _, width := range []int64{360, 1090, 1920} {
			b.do(chromedp.EmulateViewport(width, 900))
			if cut := evaluate[[]string](b, addLoad+overflows); len(cut) > 0 {
				b.t.Errorf("/%s overflows a window of %d pixels: %q", page, width, cut)
			}
			if name, _, _ := strings.Cut(page, "?"); *screenshots != "" {
				b.save(filepath.Join(*screenshots, fmt.Sprintf("%s-%d.png", name, width)), chromedp.FullScreenshot(100))
			}
		}
	}
	b.expect("th", "Activity|Schedule|Last backup")
}

// checkImageNames checks that no line ends within the name of an image.
func (s site) checkImageNames(b browser) {
	const path, name = "/frontend-build-cache-main", "2026-01-02T03:04:05Z"
	ctx, api := b.t.Context(), client.New(strings.TrimPrefix(s.url, "http://"))
	defer api.HTTP.CloseIdleConnections()

	createErr := api.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: path, Size: 1, PoolSet: "scratch"})
	_, imageErr := api.EnableImages(ctx, client.EnableImagesRequest{User: "ann", File: path, Name: name})
	shareErr := api.ShareSnapshot(ctx, client.ShareSnapshotRequest{User: "ann", File: path, Name: name, All: true})
	if err := errors.Join(createErr, imageErr, shareErr); err != nil {
		b.t.Fatal(err)
	}

	countLines := fmt.Sprintf(`Math.max(0, ...[...document.querySelectorAll("bdi")].filter((e) => e.textContent == %q).map((e) => {
		const text = new Range();
		text.selectNodeContents(e);
		return text.getClientRects().length;
	}))`, name)
	for _, page := range []string{"/shares", "/volume?file=" + path, "/do/unshare?File=" + path + "&Name=" + name} {
		b.do(chromedp.Navigate(s.url + page))
		for _, width := range []int64{390, 1090} {
			b.do(chromedp.EmulateViewport(width, 900))
			if lines := evaluate[int](b, countLines); lines != 1 {
				b.t.Errorf("on %s, the image's name takes %d lines in a window of %d pixels", page, lines, width)
			}
		}
	}
}
