// Package placetest provides a conformance test for backup backends, and an in-memory backend that can
// inject faults and serve the S3 protocol.
package placetest

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// Run checks that p, which must be empty, meets the contract of [place.Backend].
func Run(t *testing.T, p place.Backend) {
	t.Helper()
	ctx := t.Context()
	mustPut := func(name, content string) {
		t.Helper()
		if err := p.Put(ctx, name, []byte(content)); err != nil {
			t.Fatalf("put %s: %v", name, err)
		}
	}
	want := func(name, content string) {
		t.Helper()
		if got, err := p.Get(ctx, name); err != nil || string(got) != content {
			t.Fatalf("%s is %.20q, %v; want %.20q", name, got, err, content)
		}
		if found, err := p.Stat(ctx, name); err != nil || found.Name != name || found.Size != int64(len(content)) || found.Time.IsZero() {
			t.Fatalf("%s is %+v, %v", name, found, err)
		}
	}
	wantList := func(folder string, names ...string) {
		t.Helper()
		found, err := p.List(ctx, folder)
		if err != nil {
			t.Fatalf("list %s: %v", folder, err)
		}
		got := []string{}
		for _, o := range found {
			got = append(got, o.Name)
			if stat, err := p.Stat(ctx, o.Name); err != nil || stat.Size != o.Size || stat.Time.Truncate(time.Second) != o.Time.Truncate(time.Second) {
				t.Errorf("%+v is listed, but is %+v, %v", o, stat, err)
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, names) {
			t.Fatalf("%s has %q, want %q", folder, got, names)
		}
	}

	wantList("a")
	for _, lack := range []string{"nothing", "a/nothing"} {
		if _, err := p.Get(ctx, lack); !errors.Is(err, place.ErrNotExist) {
			t.Errorf("Get of a missing object: got %v, want ErrNotExist", err)
		}
		if _, err := p.Stat(ctx, lack); !errors.Is(err, place.ErrNotExist) {
			t.Errorf("Stat of a missing object: got %v, want ErrNotExist", err)
		}
		if err := p.Delete(ctx, lack); err != nil {
			t.Errorf("Delete of a missing object: %v", err)
		}
	}
	large := strings.Repeat("0123456789abcdef", 5<<16)
	for name, content := range map[string]string{"top": "1", "a/1": "one", "a/2": large, "a/b/3": "", "ab/4": "four", "a/b-c/5": "five"} {
		mustPut(name, content)
		want(name, content)
	}
	wantList("a", "a/1", "a/2", "a/b-c/5", "a/b/3")
	wantList("a/b", "a/b/3")
	wantList("b")
	mustPut("a/2", "shorter")
	want("a/2", "shorter")
	if err := p.Delete(ctx, "a/b/3"); err != nil {
		t.Error(err)
	}
	wantList("a/b")

	// Put is atomic: a concurrent reader sees exactly one writer's content.
	var group errgroup.Group
	for i := range 4 {
		content := bytes.Repeat([]byte{byte('0' + i)}, 100_000+i)
		group.Go(func() error {
			for range 5 {
				if err := p.Put(ctx, "a/contested", content); err != nil {
					return err
				}
				got, err := p.Get(ctx, "a/contested")
				if err != nil {
					return err
				}
				if !bytes.Equal(got, bytes.Repeat(got[:1], 100_000+int(got[0]-'0'))) {
					return errors.New("read a mixture of concurrent writes")
				}
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		t.Error(err)
	}
	wantList("a", "a/1", "a/2", "a/b-c/5", "a/contested")
}
