// Package browsertest starts a browser for the tests of the web UI.
package browsertest

import (
	"context"
	"slices"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// Open starts a Chromium that lives until the test ends, and returns its context. The options override the defaults.
func Open(t *testing.T, options ...chromedp.ExecAllocatorOption) context.Context {
	t.Helper()
	own := []chromedp.ExecAllocatorOption{
		chromedp.ExecPath(testneed.Chromium(t)),
		chromedp.NoSandbox,
		chromedp.WindowSize(1100, 900),
		chromedp.UserDataDir(t.TempDir()),
	}
	all := slices.Concat(chromedp.DefaultExecAllocatorOptions[:], own, options)

	ctx, end := chromedp.NewExecAllocator(context.Background(), all...)
	t.Cleanup(end)
	ctx, closeTab := chromedp.NewContext(ctx)
	t.Cleanup(closeTab)

	if err := chromedp.Do(ctx); err != nil { // starts the browser
		t.Fatal(err)
	}
	return ctx
}
