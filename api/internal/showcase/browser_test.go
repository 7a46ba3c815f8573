package showcase

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/localsnap/localsnap/integration/testkit/browsertest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

var (
	picture     = flag.String("picture", "", "write README's picture to this `file`")
	screenshots = flag.String("screenshots", "", "write screenshots of the pages with graphs to this `directory`")
	serve       = flag.Duration("serve", 0, "print the address of a cluster with a week of history, and run it for this long")
)

type browser struct {
	t   *testing.T
	ctx context.Context
}

// openBrowser starts Chromium in a time zone.
func openBrowser(t *testing.T, zone string, options ...chromedp.ExecAllocatorOption) browser {
	options = append(options, chromedp.WindowSize(1120, 1100), chromedp.Env("TZ="+zone))
	return browser{t, browsertest.Open(t, options...)}
}

func (b browser) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, time.Minute)
	defer cancel()
	if err := chromedp.Do(ctx, steps...); err != nil {
		b.t.Fatalf("%v; the page says: %s", err, evaluate[string](b, "document.body.innerText"))
	}
}

// load performs steps that load another page, and waits for that page's script.
func (b browser) load(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	evaluate[bool](b, `document.body.toggleAttribute("data-old", true)`)
	b.do(steps...)
	b.do(chromedp.WaitReady(`body:not([data-old]) time[title]`))
}

func evaluate[T any](b browser, script string) T {
	b.t.Helper()
	value, err := chromedp.Run(b.ctx, chromedp.Evaluate[T](script))
	if err != nil {
		b.t.Fatalf("%s: %v", script, err)
	}
	return value
}

// expect checks that the visible elements that match a selector contain some texts.
func (b browser) expect(selector string, wanted ...string) {
	b.t.Helper()
	text := evaluate[string](b, fmt.Sprintf(`[...document.querySelectorAll(%q)].filter((e) => e.checkVisibility()).map((e) => e.textContent).join("|")`, selector))
	for _, want := range wanted {
		if !strings.Contains(text, want) {
			b.t.Errorf("%s does not contain %q: %s", selector, want, text)
		}
	}
}

// pointAt returns the position of a time in the first graph.
func (b browser) pointAt(at time.Time) (x, y float64) {
	position := evaluate[[]float64](b, fmt.Sprintf(`(() => {
		const {from, to} = document.querySelector("#history").dataset, box = document.querySelector(".curves").getBoundingClientRect();
		return [box.left + box.width * (%d - from) / (to - from), box.top + 20];
	})()`, at.UnixMicro()))
	return position[0], position[1]
}

// pages have graphs.
var pages = map[string]string{
	"overview": "/nodes?", "history": "/history?", "pool": "/history?pool=scratch&",
	"node": "/node?name=m2&", "drive": "/drive?name=" + slowDriveName + "&", "volume": "/volume?file=/postgres&",
}

// An administrator finds the cause of a slow night.
func TestSlowNight(t *testing.T) {
	testneed.Chromium(t)
	s := start(t, 36*time.Hour)
	b := openBrowser(t, "Asia/Kolkata") // 01:00 UTC is 06:30 there
	night := s.slowNight()

	b.load(chromedp.Navigate(s.url + "/history"))
	b.load(chromedp.Click(`//nav/a[text()="week"]`))
	b.expect("figcaption", "Latency|Operations per second|Throughput|Space used")
	b.expect(".y-axis span", "100 ms|10 ms|1 ms", "MiB/s", "GiB")
	b.expect(".x-axis text", night.Format("01-02"))

	b.expect("figure li", "longest, peak 14 s")
	if width := evaluate[float64](b, `document.querySelector(".outage").getBoundingClientRect().width`); width < 1 {
		t.Errorf("the outage of 14 s is %v pixels wide in a week", width)
	}

	x, y := b.pointAt(s.end.Add(-5 * day))
	b.do(chromedp.MouseEvent("mouseMoved", x, y))
	b.expect(".readout div", "mean: no data|99th percentile: no data")
	x, y = b.pointAt(night.Add(15 * time.Minute))
	b.do(chromedp.MouseEvent("mouseMoved", x, y))
	b.expect(".readout div", " ms|99th percentile: ", "drive "+slowDriveName+" is slow")

	from, _ := b.pointAt(night.Add(-2 * time.Hour))
	to, _ := b.pointAt(night.Add(6 * time.Hour))
	b.load(
		chromedp.MouseEvent("mousePressed", from, y, chromedp.ButtonLeft), chromedp.MouseEvent("mouseMoved", to, y, chromedp.ButtonLeft),
		chromedp.MouseEvent("mouseReleased", to, y, chromedp.ButtonLeft),
	)
	b.expect(".x-axis text", "08:00|", "10:00|")
	b.do(chromedp.Click(`[data-fold="marks"] summary`))
	b.expect(".marks bdi", "is slow|", "requests hung for 14s", "a rebuild began", "data was missing a replica")
	b.expect("tbody tr:first-child td:first-child", "/postgres")

	for field, local := range map[string]string{"from": " 06:30", "to": " 09:30"} {
		evaluate[string](b, fmt.Sprintf(`document.querySelector(".range").%s.value = %q`, field, night.Format(time.DateOnly)+local))
	}
	b.load(chromedp.Click(".range button"))
	b.load(chromedp.Click(`//h2[text()="Slowest drives"]/following::tbody/tr[1]//a`))
	b.expect("h1", "Drive "+slowDriveName)
	b.expect(".period time", night.Format(time.DateOnly)+" 06:30|"+night.Format(time.DateOnly)+" 09:30")
	evaluate[bool](b, `document.querySelector(".plot").focus(), true`) // in one step, so that no refresh replaces the plot
	b.do(chromedp.KeyEvent(kb.ArrowLeft))
	b.expect(".readout div", "09:25 to 09:30|writes: ")

	b.do(chromedp.EmulateViewport(390, 844))
	for name, path := range pages {
		b.load(chromedp.Navigate(s.url + path + "period=day"))
		b.expect("figcaption", "atency|Operations per second")
		if width := evaluate[int](b, "document.documentElement.scrollWidth"); width > 390 {
			t.Errorf("the %s page is %d pixels wide on a phone", name, width)
		}
	}

	// The page refreshes itself, and labels the new axes.
	b.load(chromedp.Navigate(s.url + pages["volume"]))
	evaluate[bool](b, `document.querySelector("#history").toggleAttribute("data-old", true)`)
	b.do(chromedp.WaitReady(`#history:not([data-old]) .x-axis text`))

	t.Run("layout", func(t *testing.T) { s.checkLayout(browser{t, b.ctx}) })
	t.Run("names of images", func(t *testing.T) { s.checkImageNames(browser{t, b.ctx}) })
}

func (b browser) save(path string, screenshot chromedp.Action[[]byte]) {
	b.t.Helper()
	image, err := chromedp.Run(b.ctx, screenshot)
	if err == nil {
		err = os.WriteFile(path, image, 0o644)
	}
	if err != nil {
		b.t.Fatal(err)
	}
}

func TestPictures(t *testing.T) {
	if *picture == "" && *screenshots == "" && *serve == 0 {
		t.Skip("runs with make picture")
	}
	s := start(t, 7*day+time.Hour)
	week := fmt.Sprint("period=week&end=", s.end.Unix()) // the real cluster's samples after that are idle
	if *picture != "" {
		b := openBrowser(t, "UTC")
		b.load(chromedp.EmulateViewport(1120, 691), chromedp.Navigate(s.url+"/history?"+week))
		x, y := b.pointAt(s.slowNight().Add(20 * time.Minute))
		b.do(chromedp.MouseEvent("mouseMoved", x, y))
		b.save(*picture, chromedp.CaptureScreenshot())
	}
	if *screenshots != "" {
		for theme, scheme := range map[string]int{"dark": 0, "light": 1} {
			b := openBrowser(t, "UTC", chromedp.Flag("blink-settings", fmt.Sprint("preferredColorScheme=", scheme)))
			for _, width := range []int64{1120, 390} {
				for name, path := range pages {
					b.load(chromedp.EmulateViewport(width, 800), chromedp.Navigate(s.url+path+week))
					b.save(filepath.Join(*screenshots, fmt.Sprintf("%s-%d-%s.png", name, width, theme)), chromedp.FullScreenshot(100))
				}
			}
		}
	}
	if *serve > 0 {
		fmt.Println(s.url)
		time.Sleep(*serve)
	}
}
