package main

import (
	"strings"
	"testing"
)

// Wide and combining characters do not break column alignment.
func TestTableAlignment(t *testing.T) {
	t.Parallel()
	rows := []string{"/data\t1 GiB", "/数据\t2 GiB", "/cafe\u0301\t3 GiB", "/Ｆ\t4 GiB"}
	var out strings.Builder
	if err := table(&out, "PATH\tSIZE", len(rows), func(i int) string { return rows[i] }); err != nil {
		t.Fatal(err)
	}
	const want = "PATH   SIZE\n/data  1 GiB\n/数据  2 GiB\n/cafe\u0301  3 GiB\n/Ｆ    4 GiB\n"
	if out.String() != want {
		t.Errorf("got\n%swant\n%s", out.String(), want)
	}
	if got := truncate("a数据", 4); got != "a数" {
		t.Errorf("cut to 4 columns: %q", got)
	}
}
