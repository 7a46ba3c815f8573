package main

import (
	"strings"
	"testing"
)

// Wide and combining characters do not break column alignment.
func TestTableAlignment(t *testing.T) {
	t.Parallel()
	rows := []row{{"/data", "1 GiB"}, {"/数据", "2 GiB"}, {"/cafe\u0301", "3 GiB"}, {"/Ｆ", "4 GiB"}}
	var out strings.Builder
	if err := table(&out, "PATH\tSIZE", len(rows), func(i int) row { return rows[i] }); err != nil {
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

// No cell adds a column or a line, or pads the other rows without bound.
func TestTableCellsStayCells(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("n", maxAligned+1)
	rows := []row{{"a\tb", "c\nd"}, {long, 1}}
	var out strings.Builder
	if err := table(&out, "PATH\tLABEL", len(rows), func(i int) row { return rows[i] }); err != nil {
		t.Fatal(err)
	}
	if want := "PATH     LABEL\n$'a\\tb'  $'c\\nd'\n" + long + "  1\n"; out.String() != want {
		t.Errorf("got\n%swant\n%s", out.String(), want)
	}
}
