package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// row is the layout of a line. The widths are fixed, so that each job is printed as soon as it ends.
const row = "%-44s %-18s %7s %7s %-19s %7s %7s %5s %7s %6s %s"

// workCells is the layout of the last cell, which only model drives have.
const workCells = "%7s %6s %7s"

func printRow(cells ...any) { fmt.Println(strings.TrimRight(fmt.Sprintf(row, cells...), " ")) }

func printHeader(s setup) {
	var work string
	if s.medium != "" {
		work = fmt.Sprintf(workCells, "flushes", "seeks", "busy ms")
	}
	fmt.Println()
	printRow(s.name, "system", "ops/s", "MiB/s", "first / this", "p99 ms", "CPU µs", "link", "network", "drive", work)
}

// printJob prints a row per system. runs holds the results by system and round.
func printJob(s setup, j job, systems []system, runs [][]result) {
	name := j.name
	for i, system := range systems {
		middle := func(of func(result) float64) float64 { return median(runs[i], of) }
		cell := func(format string, of func(result) float64) string { return fmt.Sprintf(format, middle(of)) }
		var ratio, cpu, link, network, drive, work string
		if i > 0 {
			ratio = compare(runs[0], runs[i])
		}
		if j.beside == "" && len(system.modelDrives().mounted) > 0 {
			work = fmt.Sprintf(workCells,
				cell("%.2f", func(r result) float64 { return r.work.flushes }),
				cell("%.2f", func(r result) float64 { return r.work.seeks }),
				cell("%.2f", func(r result) float64 { return r.work.busy * 1e3 }))
		}
		if j.beside == "" && !j.rebuild { // otherwise the costs would include the background job
			cpu = cell("%.0f", func(r result) float64 { return r.cpu.Seconds() * 1e6 })
			if middle(func(r result) float64 { return r.network }) > 0 {
				network = cell("%.2f", func(r result) float64 { return r.network })
			}
			if middle(func(r result) float64 { return r.drive }) > 0 {
				drive = cell("%.2f", func(r result) float64 { return r.drive })
			}
		}
		if s.gigabit && j.writes() {
			link = cell("%.2f", func(r result) float64 { return r.writeRate / gigabitPayload })
		}
		printRow(name, system.name, rateCell(runs[i]), byteRateCell(runs[i]), ratio, latencyCell(runs[i]), cpu, link, network, drive, work)
		name = ""
	}
}

// rateCell formats the median rate. A low one gets a decimal place.
func rateCell(rounds []result) string {
	rate := median(rounds, func(r result) float64 { return r.rate })
	if rate < 100 {
		return fmt.Sprintf("%.1f", rate)
	}
	return fmt.Sprintf("%.0f", rate)
}

func byteRateCell(rounds []result) string {
	return fmt.Sprintf("%.1f", median(rounds, func(r result) float64 { return r.byteRate / (1 << 20) }))
}

// latencyCell formats the median p99. fio may report none for a job with a limited rate.
func latencyCell(rounds []result) string {
	p99 := median(rounds, func(r result) float64 { return r.p99.Seconds() * 1e3 })
	if p99 == 0 {
		return ""
	}
	return fmt.Sprintf("%.2f", p99)
}

// compare formats the median and the range of the ratios of two systems' rates in each round.
func compare(ours, theirs []result) string {
	var ratios []float64
	for round := range ours {
		ratios = append(ratios, ours[round].rate/theirs[round].rate)
	}
	return fmt.Sprintf("%.2f (%.2f to %.2f)", percentile(ratios, 0.5), slices.Min(ratios), slices.Max(ratios))
}

func printCommand(c command, took []time.Duration) {
	const precision = 100 * time.Microsecond
	middle, verdict := percentile(took, 0.5), "met"
	if middle > c.goal {
		verdict = "missed"
	}
	fmt.Printf("%-44s median %v, p99 %v; goal of %v %s\n", c.name, middle.Round(precision), percentile(took, 0.99).Round(precision), c.goal, verdict)
}

// ciLine is the layout of a line of the setup "ci".
const ciLine = "%-30s %-10s %-26s %9s %8s %6s %9s %7s %9s %8s\n"

func printCIHeader(s setup) {
	fmt.Printf("\n"+ciLine, s.name, "system", "job s", "/ archive", "script s", "CPU s", "MiB down", "MiB up", "processes", "peak MiB")
}

// printCIRow prints a line for each of a row's columns. runs holds the results by column and round.
func printCIRow(row ciRow, runs [][]ciResult) {
	seconds := func(r ciResult) float64 { return r.job.Seconds() }
	archive := slices.Index(row.columns, archiveColumn)
	name := row.name
	for i, column := range row.columns {
		cell := func(format string, of func(ciResult) float64) string { return fmt.Sprintf(format, median(runs[i], of)) }
		all := collect(runs[i], seconds)
		var share string
		if archive >= 0 {
			share = fmt.Sprintf("%.2f", median(runs[i], seconds)/median(runs[archive], seconds))
		}

		fmt.Printf(ciLine, name, column.name,
			fmt.Sprintf("%s (%.2f to %.2f)", cell("%.2f", seconds), slices.Min(all), slices.Max(all)),
			share,
			cell("%.2f", func(r ciResult) float64 { return r.script.Seconds() }),
			cell("%.1f", func(r ciResult) float64 { return r.cpu.Seconds() }),
			cell("%.1f", func(r ciResult) float64 { return float64(r.down) / (1 << 20) }),
			cell("%.1f", func(r ciResult) float64 { return float64(r.up) / (1 << 20) }),
			cell("%.0f", func(r ciResult) float64 { return float64(r.processes) }),
			cell("%.0f", func(r ciResult) float64 { return float64(r.memory) / (1 << 20) }))
		name = ""
	}
}

// collect returns one value of each round.
func collect[R, V any](rounds []R, of func(R) V) (values []V) {
	for _, r := range rounds {
		values = append(values, of(r))
	}
	return values
}

// median returns the median of one value of each round.
func median[R any](rounds []R, of func(R) float64) float64 {
	return percentile(collect(rounds, of), 0.5)
}

// percentile returns the smallest value that is at least as large as the given fraction of
// values.
func percentile[V cmp.Ordered](values []V, part float64) V {
	sorted := slices.Sorted(slices.Values(values))
	return sorted[min(int(part*float64(len(sorted))), len(sorted)-1)]
}
