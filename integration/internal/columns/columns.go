// Package columns prints the tables of the benchmarks and long tests.
package columns

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
)

// Print writes rows with their cells aligned.
func Print(out io.Writer, rows [][]string) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, row := range rows {
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	w.Flush()
}
