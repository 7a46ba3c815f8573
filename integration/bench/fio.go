package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"sync"
	"time"
)

// result holds the measurements of one fio run. For a run that writes several files at once,
// it holds their average.
type result struct {
	rate float64       // operations per second
	p50  time.Duration // median latency
	p99  time.Duration // 99th percentile latency
	cpu  time.Duration // CPU time per operation, summed over fio and the target's processes

	checkpoints int // completed by one chunkserver during the run
}

// beginning is fio's startup CPU time, which is mostly clock calibration.
var beginning = sync.OnceValues(func() (time.Duration, error) {
	var took []time.Duration
	for range 5 {
		cmd := exec.Command("fio", "--name=nothing", "--thread", "--ioengine=null", "--size=4k")
		if out, err := cmd.CombinedOutput(); err != nil {
			return 0, fmt.Errorf("fio: %w\n%s", err, out)
		}
		took = append(took, spent(cmd))
	}
	return percentile(took, 0.5), nil
})

// spent returns the CPU time of a process that has exited.
func spent(cmd *exec.Cmd) time.Duration {
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
}

// fill writes random data to the first size MiB of the volume that the options select.
func fill(ctx context.Context, size int, options []string) error {
	return execute(ctx, "fio", append([]string{"--name=fill", "--thread", "--rw=write", "--bs=1m", "--iodepth=8", fmt.Sprintf("--size=%dm", size)}, options...)...)
}

// beside runs fio in the background until stop is called.
func beside(ctx context.Context, args []string) (stop func() error) {
	ctx, cancel := context.WithCancel(ctx)
	cmd := exec.CommandContext(ctx, "fio", append([]string{"--name=beside", "--thread", "--time_based", "--runtime=3600"}, args...)...)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	ended := make(chan error, 1)
	go func() { ended <- cmd.Run() }()
	return func() error {
		defer cancel()
		select {
		case err := <-ended:
			return fmt.Errorf("background fio job exited early: %v\n%s", err, out.Bytes())
		default:
		}
		cancel()
		<-ended
		return nil
	}
}

// runFio runs fio with one concurrent job per section, and measures the CPU time that the target used
// for it. The result of several sections is their total.
func runFio(ctx context.Context, t target, sections ...[]string) (result, error) {
	begins, err := beginning()
	if err != nil {
		return result{}, err
	}
	before, err := t.cpu()
	if err != nil {
		return result{}, err
	}
	args := []string{"--output-format=json", "--thread", "--randrepeat=0", "--norandommap"}
	if len(sections) > 1 {
		args = append(args, "--group_reporting")
	}
	for _, section := range sections {
		args = slices.Concat(args, []string{"--name=bench"}, section)
	}
	cmd := exec.CommandContext(ctx, "fio", args...)
	var out, diagnosis bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &diagnosis
	if err := cmd.Run(); err != nil {
		return result{}, fmt.Errorf("fio %q: %w\n%s%s", args, err, diagnosis.Bytes(), out.Bytes())
	}
	after, err := t.cpu()
	if err != nil {
		return result{}, err
	}
	// The nbd engine may print lines of its own before the JSON.
	text := out.Bytes()
	if i := bytes.IndexByte(text, '{'); i > 0 {
		text = text[i:]
	}
	type side struct {
		Total   int     `json:"total_ios"`
		Runtime float64 `json:"runtime"` // ms
		Latency struct {
			Percentile map[string]float64 `json:"percentile"`
		} `json:"clat_ns"`
	}
	var report struct {
		Jobs []struct {
			Error       int
			Read, Write side
		}
	}
	if err := json.Unmarshal(text, &report); err != nil {
		return result{}, fmt.Errorf("read fio's report: %w", err)
	}
	var r result
	total, files := 0, len(report.Jobs)
	for _, job := range report.Jobs {
		s := job.Read
		if s.Total == 0 {
			s = job.Write
		}
		if job.Error != 0 || s.Total == 0 {
			return result{}, fmt.Errorf("fio reports an error: %s%s", diagnosis.Bytes(), text)
		}
		total += s.Total
		r.rate += float64(s.Total) / s.Runtime * 1e3 / float64(files)
		r.p50 += time.Duration(s.Latency.Percentile["50.000000"]) / time.Duration(files)
		r.p99 += time.Duration(s.Latency.Percentile["99.000000"]) / time.Duration(files)
	}
	r.cpu = (after - before + spent(cmd) - begins) / time.Duration(max(1, total))
	return r, nil
}

// middle returns the median of each field.
func middle(results []result) result {
	column := func(of func(result) float64) float64 {
		var values []float64
		for _, r := range results {
			values = append(values, of(r))
		}
		return median(values)
	}
	return result{
		rate: column(func(r result) float64 { return r.rate }),
		p50:  time.Duration(column(func(r result) float64 { return float64(r.p50) })),
		p99:  time.Duration(column(func(r result) float64 { return float64(r.p99) })),
		cpu:  time.Duration(column(func(r result) float64 { return float64(r.cpu) })),

		checkpoints: int(column(func(r result) float64 { return float64(r.checkpoints) })),
	}
}

// summary formats four columns: rate, p50, p99 and CPU time.
func (r result) summary(j job) string {
	cpu := "-"
	if j.beside == nil { // otherwise the CPU time would include the background job
		cpu = r.cpu.Round(100 * time.Nanosecond).String()
	}
	return fmt.Sprintf("%.0f %s\t%v\t%v\t%s", r.rate, j.unit(), r.p50.Round(time.Microsecond), r.p99.Round(time.Microsecond), cpu)
}

func median(values []float64) float64 { return percentile(values, 0.5) }

// percentile returns the smallest value that is at least as large as the given fraction of
// values.
func percentile[V cmp.Ordered](values []V, part float64) V {
	sorted := slices.Sorted(slices.Values(values))
	return sorted[min(int(part*float64(len(sorted))), len(sorted)-1)]
}
