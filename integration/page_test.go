package integration

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/browsertest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// inputsHaveContrast is true if, in both themes, the border of each input has a contrast of 3 or more with the
// colors on both of its sides. The formulas are those of WCAG 2.
const inputsHaveContrast = `["light", "dark"].every((theme) => {
	document.documentElement.style.colorScheme = theme;
	const luminance = (color) => {
		const [r, g, b] = color.match(/\d+/g).map((n) => n / 255).map((c) => c <= 0.04045 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4);
		return 0.2126 * r + 0.7152 * g + 0.0722 * b + 0.05;
	};
	const inputs = [...document.querySelectorAll("select, input:not([type=hidden], [type=checkbox])")];
	return inputs.length > 0 && inputs.every((input) => [input, input.closest(".card, body")].every((side) => {
		const ratio = luminance(getComputedStyle(input).borderTopColor) / luminance(getComputedStyle(side).backgroundColor);
		return ratio >= 3 || ratio <= 1 / 3;
	}));
})`

// TestPageInABrowser drives the web UI in Chromium. It checks that the content security policy
// allows the UI's scripts and styles, that pages refresh by themselves, and that they fit a phone.
func TestPageInABrowser(t *testing.T) {
	testneed.Chromium(t)
	t.Parallel()
	c := start(t, t.TempDir())
	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})) // of notifications
	defer receiver.Close()
	ctx := browsertest.Open(t)

	type step struct {
		name string
		do   []chromedp.Action[chromedp.Void]
	}
	press := func(link string) chromedp.Action[chromedp.Void] {
		return loadingPage(chromedp.Click(`//main//a[text()="` + link + `"]`))
	}
	fill := func(field, text string) chromedp.Action[chromedp.Void] {
		return chromedp.SetValue(`//input[@name="`+field+`"]`, text)
	}
	send := loadingPage(chromedp.Click("form.card button"))
	says := func(text string) chromedp.Action[chromedp.Void] {
		return chromedp.WaitVisible(`//main//*[local-name()!="title" and contains(text(), "` + text + `")]`)
	}
	volume := func(path string) chromedp.Action[chromedp.Void] {
		return chromedp.Navigate("http://" + c.Server(1) + "/volume?file=" + path)
	}
	open := func(path string) chromedp.Action[chromedp.Void] {
		return chromedp.Navigate("http://" + c.Server(0) + path)
	}
	tick := func(name string) chromedp.Action[chromedp.Void] {
		return chromedp.Click(`//input[@aria-label="Select ` + name + `"]`)
	}
	selectAll := chromedp.Click("[data-all]")
	forSelected := func(button string) chromedp.Action[chromedp.Void] {
		return loadingPage(chromedp.Click(`//form[@class="selection"]//button[text()="` + button + `"]`))
	}
	// holds checks a JavaScript expression.
	holds := func(expression string) chromedp.Action[chromedp.Void] {
		return chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
			ok, err := chromedp.Run(ctx, chromedp.Evaluate[bool](expression))
			if err == nil && !ok {
				return fmt.Errorf("this is false: %s", expression)
			}
			return err
		})
	}
	// choose selects the option of a filter, which loads the filtered list.
	choose := func(filter, value string) chromedp.Action[chromedp.Void] {
		return chromedp.Steps(loadingPage(chromedp.SetValue(`select[name=`+filter+`]`, value)), chromedp.WaitReady(`option[selected][value="`+value+`"]`))
	}
	// fits checks that every cell, link and button of a page is visible in full, without scrolling sideways.
	fits := func(path string) chromedp.Action[chromedp.Void] {
		return chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
			if err := chromedp.Do(ctx, chromedp.Navigate("http://"+c.Server(0)+path), chromedp.WaitVisible("h1")); err != nil {
				return err
			}
			hidden, err := chromedp.Run(ctx, chromedp.Evaluate[[]string](
				`document.querySelectorAll("details").forEach((e) => e.open = true);
				[...document.querySelectorAll("td, a, button, summary, span")]
					.filter((e) => e.getBoundingClientRect().right > 390 || e.scrollWidth > e.clientWidth + 1).map((e) => e.textContent)`))
			if len(hidden) > 0 {
				return fmt.Errorf("%s is too wide for %q", path, hidden)
			}
			return err
		})
	}
	// followAndFit is fits for the target of a link.
	followAndFit := func(link string) chromedp.Action[chromedp.Void] {
		return chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
			path, err := chromedp.Run(ctx, chromedp.Evaluate[string](`document.querySelector("`+link+`").getAttribute("href")`))
			if err != nil {
				return err
			}
			return chromedp.Do(ctx, fits(path))
		})
	}
	for _, s := range []step{
		{"look at the cluster", []chromedp.Action[chromedp.Void]{
			chromedp.Navigate("http://" + c.Server(0)), says("The cluster"), chromedp.WaitVisible(".node meter"),
			loadingPage(chromedp.Click(".node h2 a")), says("NBD gateway"), loadingPage(chromedp.Click("td a")), says("Recent events"), says("the drive itself"),
			press("Overview"), press("Details for experts"), says("Metadata servers"), says("connected"),
		}},
		{"create a volume", []chromedp.Action[chromedp.Void]{
			loadingPage(chromedp.Click(`//nav/a[text()="Volumes"]`)), press("Create a volume"),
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
		{"unfold many clones, which a refresh leaves unfolded", []chromedp.Action[chromedp.Void]{
			chromedp.Func(func(context.Context, *chromedp.Target) (err error) {
				for i := 0; i < 20 && err == nil; i++ {
					_, err = c.Client().Clone(t.Context(), client.CloneRequest{User: "root", File: "/db", Name: "tuesday", Destination: fmt.Sprint("/test", i)})
				}
				return err
			}),
			chromedp.WaitReady(`//details[not(@open)]/summary[contains(., "tuesday") and contains(., "20 clones")]`),
			chromedp.Focus(`//summary[contains(., "tuesday")]`), chromedp.KeyEvent(" "), says("/test19"),
			chromedp.Func(func(context.Context, *chromedp.Target) error {
				_, err := c.Client().CreateSnapshot(t.Context(), client.CreateSnapshotRequest{User: "root", File: "/db", Name: "wednesday"})
				return err
			}),
			says("wednesday"), says("/test19"),
		}},
		{"copy a command", []chromedp.Action[chromedp.Void]{chromedp.Click(".copy button"), says("Copied")}},
		{"flatten the clone", []chromedp.Action[chromedp.Void]{volume("/staging"), press("Flatten"), send, says("Flattening started.")}},
		{"roll back", []chromedp.Action[chromedp.Void]{volume("/db"), press("Roll back"), send, says("Volume rolled back.")}},
		{"make it larger", []chromedp.Action[chromedp.Void]{press("Extend"), fill("Size", "20G"), send, says("20 GiB")}},
		{"delete the clone", []chromedp.Action[chromedp.Void]{volume("/staging"), press("Delete"), send, says("Volume deleted.")}},
		{"set a schedule", []chromedp.Action[chromedp.Void]{volume("/db"), press("Set a schedule"), send, says("Schedule set.")}},
		{"name the cluster, and set its recycle time", []chromedp.Action[chromedp.Void]{
			open("/settings"), press("Change the name"), fill("Cluster", "office"), send, says("Cluster named."), holds(`document.title === "Settings - office - localsnap"`),
			press("Change the recycle time"), chromedp.SetValue("#Time", "259200"), send, says("Recycle time set."),
		}},
		{"set and remove the notifications", []chromedp.Action[chromedp.Void]{
			press("Set a webhook"), fill("URL", receiver.URL+"/s3cret"), send, says("Webhook set."),
			press("Set a heartbeat"), fill("URL", receiver.URL+"/s3cret"), send, says("Heartbeat set."), holds(`!document.body.innerHTML.includes("s3cret")`),
			press("Remove the webhook"), send, says("Webhook removed."), press("Remove the heartbeat"), send, says("Heartbeat removed."),
		}},
		{"rename and limit a volume", []chromedp.Action[chromedp.Void]{
			volume("/test0"), press("Rename"), fill("Destination", "/<i>odd"), send, says("Volume renamed."),
			press("Set a limit"), fill("IOPS", "500"), send, says("500 operations/s"),
		}},
		{"snapshot two volumes", []chromedp.Action[chromedp.Void]{
			open("/volumes"), tick("/<i>odd"), tick("/test2"), forSelected("Take snapshots"), says("Each volume gets"), says("/<i>odd"), send, says("2 of 2 succeeded."),
		}},
		{"delete three volumes, of which one has a snapshot", []chromedp.Action[chromedp.Void]{
			press("Back to the list"), tick("/test2"), tick("/test3"), tick("/test4"), forSelected("Delete"), says("restore it for 3 days"),
			send, says("1 of 3 failed."), says("/test2 has snapshots"),
		}},
		{"delete the snapshots of a volume", []chromedp.Action[chromedp.Void]{
			volume("/test2"), selectAll, forSelected("Delete snapshots"), says("/test2@"), send, says("1 of 1 succeeded."),
		}},
		{"restore one deleted volume, and purge another", []chromedp.Action[chromedp.Void]{
			open("/volumes?dir=/RecycleBin&q=test3"), selectAll, forSelected("Restore"), send, says("1 of 1 succeeded."),
			open("/volumes?dir=/RecycleBin&q=test4"), selectAll, forSelected("Delete permanently"), send, says("1 of 1 succeeded."),
		}},
		{"create a pool, change it and delete it", []chromedp.Action[chromedp.Void]{
			open("/pools"), press("Create a pool"), fill("Name", "scratch"), chromedp.SetValue("#Layout", "default/2"), send, says("Pool created."),
			open("/do/change-pool?Name=scratch"), holds(`document.querySelector("#Layout").value === "default/2"`),
			chromedp.SetValue("#Layout", "default/1"), send, says("with the checkbox"), chromedp.Click("[name=Confirm]"), send, says("Pool changed."),
			press("Delete"), send, says("Pool deleted."),
		}},
		{"filter the lists", []chromedp.Action[chromedp.Void]{
			open("/volumes"), choose("health", "data-lost"), says("Nothing matches the filters"),
			open("/volumes"), choose("pool", "default"), choose("owner", "root"), says("test19"),
			open("/events"), choose("severity", "note"), says("pool scratch was deleted"), press("Changes of volumes"), says("/test4 was deleted"),
			holds(`[...document.querySelectorAll("time")].every((e) => /^\d{4}-\d\d-\d\d \d\d:\d\d/.test(e.textContent))`),
		}},
		{"see the borders of inputs", []chromedp.Action[chromedp.Void]{open("/volumes"), holds(inputsHaveContrast), open("/do/create"), holds(inputsHaveContrast)}},
		{"copy a command for a name that has two spaces in a row", []chromedp.Action[chromedp.Void]{
			volume("/test5"), press("Rename"), fill("Destination", "/a  b"), send,
			holds(`getSelection().selectAllChildren(document.querySelector(".copy code")), getSelection().toString().includes("attach '/a  b' --fs")`),
		}},
		{"use a phone", []chromedp.Action[chromedp.Void]{
			chromedp.EmulateViewport(390, 844), fits("/nodes"), fits("/volumes"), fits("/volume?file=/db"), fits("/schedules"), fits("/quotas"), fits("/pools"),
			fits("/nodes"), fits("/events"), fits("/tokens"), fits("/settings"), fits("/roles"), fits("/volumes?dir=/RecycleBin"),
			fits("/backups"), fits("/do/create-pool"), fits("/do/limit?File=/db"),
			open("/nodes"), followAndFit(".node h2 a"), followAndFit("td a"),
		}},
		{"log in with a link", []chromedp.Action[chromedp.Void]{
			chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
				secret, hash := client.NewToken()
				reply, err := c.Client().CreateLogin(ctx, client.CreateTokenRequest{Hash: hash, For: "eve", Admin: true})
				if err != nil {
					return err
				}
				_, err = chromedp.Run(ctx, chromedp.Evaluate[string](fmt.Sprintf("location.href = %q", reply.URL+"#"+secret)))
				return err
			}),
			chromedp.WaitVisible(`//form[@class="who"]/bdi[text()="eve"]`),
		}},
		{"find a shared image as its guest, and clone it for an hour", []chromedp.Action[chromedp.Void]{
			open("/do/share?File=/db&Name=tuesday"), fill("With", "ci"), send,
			open("/do/create-token"), fill("For", "ci"), send,
			chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
				token, err := chromedp.Run(ctx, chromedp.Text(".copy code"))
				if err != nil {
					return err
				}
				return chromedp.Do(ctx, open("/login"), fill("token", token), send)
			}),
			says("Images shared with you"), fits("/volumes"), fits("/shares"),
			press("Clone"), fill("Destination", "/review"), chromedp.SetValue("#ExpiresIn", "3600"), send, says("shared with you"), says("expires"),
		}},
	} {
		browseStep(ctx, t, s.name, s.do...)
	}
}
