package integration

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/localsnap/localsnap/internal/testneed"
)

// openChromium starts a browser that lives until the test ends, and returns its context.
func openChromium(t *testing.T, more ...chromedp.ExecAllocatorOption) context.Context {
	t.Helper()
	own := []chromedp.ExecAllocatorOption{
		chromedp.ExecPath(testneed.Chromium(t)), chromedp.NoSandbox, chromedp.WindowSize(1100, 900), chromedp.UserDataDir(t.TempDir()),
	}
	ctx, end := chromedp.NewExecAllocator(t.Context(), slices.Concat(chromedp.DefaultExecAllocatorOptions[:], own, more)...)
	t.Cleanup(end)
	ctx, closeTab := chromedp.NewContext(ctx)
	t.Cleanup(closeTab)
	if err := chromedp.Do(ctx); err != nil { // starts the browser
		t.Fatal(err)
	}
	return ctx
}

// browseStep performs some actions in a browser. If one fails, it ends the test with the text of the page.
func browseStep(ctx context.Context, t *testing.T, name string, actions ...chromedp.Action[chromedp.Void]) {
	t.Helper()
	step, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if err := chromedp.Do(step, actions...); err != nil {
		text, _ := chromedp.Run(ctx, chromedp.Text("body"))
		t.Fatalf("%s: %v; the page says: %s", name, err, text)
	}
}

// loadingPage performs an action that opens another page, and waits until that page has loaded. Its elements appear
// before its scripts have arrived, but Chromium gives them new IDs afterward, which would fail the next action.
func loadingPage(action chromedp.Action[chromedp.Void]) chromedp.Action[chromedp.Void] {
	return chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
		_, err := chromedp.RunResponse(ctx, action)
		return err
	})
}
