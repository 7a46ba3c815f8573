package client

import (
	"errors"
	"fmt"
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
