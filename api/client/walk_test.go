package client

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestWalk(t *testing.T) {
	t.Parallel()
	tree := map[string][]string{
		"/":      {"/RecycleBin/", "/a/", "/gone/", "/v"},
		"/a":     {"/a/b/", "/a/v"},
		"/a/b":   {"/a/b/v"},
		"/bad":   {"/bad/io/", "/bad/v"},
		"/large": nil, RecycleBin: {"/RecycleBin/v-1"},
	}
	for i := range pageSize + 1 {
		tree["/large"] = append(tree["/large"], fmt.Sprint("/large/", i))
	}
	list := func(dir string, p Page) (files []FileInfo, err error) {
		names, ok := tree[dir]
		if dir == "/bad/io" {
			return nil, errors.New("broken")
		} else if !ok {
			return nil, &Error{Code: NotExist}
		}
		for _, name := range names[p.Offset:min(uint64(len(names)), p.Offset+p.Limit)] {
			f := FileInfo{File: strings.TrimSuffix(name, "/")}
			if f.File != name {
				f.Type = Directory
			}
			files = append(files, f)
		}
		return files, nil
	}
	for dir, want := range map[string]string{
		"/": "/RecycleBin /a /a/b /a/b/v /a/v /gone /v", RecycleBin: "/RecycleBin/v-1", "/gone": "error", "/bad": "/bad/io error",
		"/large": strings.Join(tree["/large"], " "),
	} {
		var got []string
		for f, err := range Walk(dir, list) {
			if err != nil {
				f.File = "error"
			}
			got = append(got, f.File)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %q", dir, got, want)
		}
	}
	for f := range Walk("/a", list) {
		if f.File == "/a/b/v" {
			break // the runtime panics if the iterator continues
		}
	}
}

// Entries that another user creates and deletes between the pages hide no others.
func TestWalkWhileChanging(t *testing.T) {
	t.Parallel()
	for _, change := range []int{-2500, -1000, -1, 1, 1500} {
		named := func(prefix string, n int) (files []FileInfo) {
			for i := range n {
				files = append(files, FileInfo{File: fmt.Sprintf("%s%04d", prefix, i)})
			}
			return files
		}
		stable, requests := named("/z", 1500), 0
		var got []FileInfo
		for f, err := range Walk("/", func(_ string, p Page) ([]FileInfo, error) {
			requests++
			transient := 2500
			if requests > 3 {
				transient += change
			}
			all := append(named("/a", transient), stable...)
			return all[min(int(p.Offset), len(all)):min(int(p.Offset+p.Limit), len(all))], nil
		}) {
			if err != nil || strings.HasPrefix(f.File, "/z") {
				got = append(got, f)
			}
		}
		if !slices.Equal(got, stable) {
			t.Errorf("after %+d entries, the walk returns %d of %d others", change, len(got), len(stable))
		}
	}
}
