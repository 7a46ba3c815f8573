package integration

import (
	"context"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
)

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
