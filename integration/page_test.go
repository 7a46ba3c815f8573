package integration

import (
	"context"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/localsnap/localsnap/api/client"
)

// TestPageInABrowser drives the web UI in Chromium. It checks that the content security policy
// allows the UI's scripts and styles, and that pages refresh by themselves.
func TestPageInABrowser(t *testing.T) {
	need(t, "chromium")
	t.Parallel()
	c := start(t, t.TempDir())
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.NoSandbox, chromedp.WindowSize(1100, 900), chromedp.UserDataDir(t.TempDir()))
	ctx, end := chromedp.NewExecAllocator(t.Context(), options...)
	defer end()
	ctx, close := chromedp.NewContext(ctx)
	defer close()
	if err := chromedp.Do(ctx); err != nil { // starts the browser, which lives as long as this context
		t.Fatal(err)
	}

	type step struct {
		name string
		do   []chromedp.Action[chromedp.Void]
	}
	press := func(link string) chromedp.Action[chromedp.Void] {
		return chromedp.Click(`//main//a[text()="` + link + `"]`)
	}
	fill := func(field, text string) chromedp.Action[chromedp.Void] {
		return chromedp.SetValue(`//input[@name="`+field+`"]`, text)
	}
	send := chromedp.Click("form.card button")
	says := func(text string) chromedp.Action[chromedp.Void] {
		return chromedp.WaitVisible(`//main//*[local-name()!="title" and contains(text(), "` + text + `")]`)
	}
	volume := func(path string) chromedp.Action[chromedp.Void] {
		return chromedp.Navigate("http://" + c.server(1) + "/volume?file=" + path)
	}
	for _, s := range []step{
		{"look at the cluster", []chromedp.Action[chromedp.Void]{chromedp.Navigate("http://" + c.server(0)), says("Metadata servers"), says("connected")}},
		{"create a volume", []chromedp.Action[chromedp.Void]{
			chromedp.Click(`//nav/a[text()="Volumes"]`), press("Create a volume"),
			fill("File", "/db"), fill("Size", "10G"), send, says("Volume created."),
		}},
		{"take a snapshot", []chromedp.Action[chromedp.Void]{press("Take a snapshot"), fill("Name", "monday"), send, says("Snapshot created."), says("monday")}},
		{"clone it", []chromedp.Action[chromedp.Void]{press("Clone"), fill("Destination", "/staging"), send, says("Clone created.")}},
		{"see it appear on another page", []chromedp.Action[chromedp.Void]{
			volume("/db"), says("staging"),
			chromedp.Func(func(context.Context, *chromedp.Target) error { // another client
				_, err := c.Client().CreateSnapshot(t.Context(), client.CreateSnapshotRequest{User: "root", File: "/db", Name: "tuesday"})
				return err
			}),
			says("tuesday"),
		}},
		{"copy a command", []chromedp.Action[chromedp.Void]{chromedp.Click(".copy button"), says("Copied")}},
		{"flatten the clone", []chromedp.Action[chromedp.Void]{volume("/staging"), press("Flatten"), send, says("Flattening started.")}},
		{"roll back", []chromedp.Action[chromedp.Void]{volume("/db"), press("Roll back"), send, says("Volume rolled back.")}},
		{"make it larger", []chromedp.Action[chromedp.Void]{press("Extend"), fill("Size", "20G"), send, says("20 GiB")}},
		{"delete the clone", []chromedp.Action[chromedp.Void]{volume("/staging"), press("Delete"), send, says("Volume deleted.")}},
	} {
		step, cancel := context.WithTimeout(ctx, 30*time.Second)
		if err := chromedp.Do(step, s.do...); err != nil {
			text, _ := chromedp.Run(ctx, chromedp.Text("body"))
			t.Fatalf("%s: %v; the page says: %s", s.name, err, text)
		}
		cancel()
	}
}
