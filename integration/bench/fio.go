package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"sync"
	"time"
)

// result holds the measurements of one fio run. For a run that writes several files at once,
// it holds their average.
type result struct {
	rate      float64       // operations per second
	byteRate  float64       // bytes per second
	writeRate float64       // bytes written per second
	p99       time.Duration // 99th percentile latency
	cpu       time.Duration // CPU time per operation
	network   float64       // bytes on all links per byte read or written
	drive     float64       // bytes that the drive of each replica writes per byte written
	work      work          // of a model drive, per operation
}

// beginning is fio's startup CPU time, which is mostly clock calibration.
var beginning = sync.OnceValues(func() (time.Duration, error) {
	var took []time.Duration
	for range 3 {
		cmd := exec.Command("fio", "--name=nothing", "--thread", "--ioengine=null", "--size=4k")
		if out, err := cmd.CombinedOutput(); err != nil {
			return 0, fmt.Errorf("fio: %w\n%s", err, out)
		}
		took = append(took, cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime())
	}
	return percentile(took, 0.5), nil
})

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

// counters are the running totals from which the costs of a run are computed.
type counters struct {
	cpu           time.Duration
	sent, written float64 // see target.traffic
	work          work
}

func count(ctx context.Context, t target) (counters, error) {
	sent, written, err1 := t.traffic(ctx)
	cpu, err2 := busy()
	work, err3 := workOf(t.modelDrives().mounted)
	return counters{cpu, sent, written, work}, errors.Join(err1, err2, err3)
}

// runFio runs fio, and measures what that cost the target.
func runFio(ctx context.Context, t target, options []string) (r result, err error) {
	begins, err := beginning()
	if err != nil {
		return r, err
	}
	before, err := count(ctx, t)
	if err != nil {
		return r, err
	}
	files, err := fio(ctx, options)
	if err != nil {
		return r, err
	}
	after, err := count(ctx, t)
	if err != nil {
		return r, err
	}
	r = average(files)
	var total, moved, written float64
	n := float64(len(files))
	for _, f := range files {
		total += (f.Read.Total + f.Write.Total) / n
		moved += (f.Read.Bytes + f.Write.Bytes) / n
		written += f.Write.Bytes / n
	}
	r.cpu = time.Duration(float64(after.cpu-before.cpu-begins) / total)
	r.work = after.work.perOperation(before.work, total)
	r.network = (after.sent - before.sent) / moved
	if written > 0 {
		r.drive = (after.written - before.written) / written
	}
	return r, nil
}

// average returns the mean rates and latency of some files, without the costs.
func average(files []report) (r result) {
	n := float64(len(files))
	for _, f := range files {
		r.rate += (f.Read.Rate + f.Write.Rate) / n
		r.byteRate += (f.Read.ByteRate + f.Write.ByteRate) / n
		r.writeRate += f.Write.ByteRate / n
		r.p99 += time.Duration(max(f.Read.Latency.Percentile["99.000000"], f.Write.Latency.Percentile["99.000000"]) / n)
	}
	return r
}

// report is fio's report on one file.
type report struct {
	Error       int
	Read, Write struct {
		Total    float64 `json:"total_ios"`
		Bytes    float64 `json:"io_bytes"`
		Rate     float64 `json:"iops"`
		ByteRate float64 `json:"bw_bytes"`
		Latency  struct {
			Percentile map[string]float64 // ns
		} `json:"clat_ns"`
	}
}

// fio runs a job, and another for each --name among the options. It returns a report for each file.
func fio(ctx context.Context, options []string) ([]report, error) {
	args := append([]string{"--output-format=json", "--thread", "--randrepeat=0", "--norandommap", "--name=bench"}, options...)
	cmd := exec.CommandContext(ctx, "fio", args...)
	var out, diagnosis bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &diagnosis
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("fio %q: %w\n%s%s", args, err, diagnosis.Bytes(), out.Bytes())
	}
	// The nbd engine may print lines of its own before the JSON.
	text := out.Bytes()
	if i := bytes.IndexByte(text, '{'); i > 0 {
		text = text[i:]
	}
	var all struct{ Jobs []report }
	if err := json.Unmarshal(text, &all); err != nil {
		return nil, fmt.Errorf("read fio's report: %w", err)
	}
	for _, r := range all.Jobs {
		if r.Error != 0 || r.Read.Total+r.Write.Total == 0 {
			return nil, fmt.Errorf("fio reports an error: %s%s", diagnosis.Bytes(), text)
		}
	}
	return all.Jobs, nil
}
