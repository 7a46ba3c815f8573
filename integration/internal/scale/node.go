package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/chunkserver"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// nodeVariable passes a child process its job.
const nodeVariable = "LOCALSNAP_SCALE_NODE"

// A job is the work of a child process on one directory.
type job struct {
	Dir     string
	Discard bool
	Cache   int64

	Leader     string // if set, run a chunkserver; otherwise prepare the store
	Name       string // the chunkserver's host name
	Fill, Aged uint64 // bytes
	Rounds     int    // of aging
	Compact    bool
}

// counts are the cumulative costs of a child process.
type counts struct {
	CPU                     float64 // seconds
	Reads, Written, Flushes float64 // requests, bytes and requests to the disk
	Syncs, Checkpoints      float64 // of the journal
	Received                float64 // bytes, for resyncs

	Used           float64 // bytes of live data; not cumulative
	Memory, Mapped float64 // resident bytes; not cumulative
}

func (c counts) since(before counts) counts {
	c.CPU, c.Reads, c.Written, c.Flushes = c.CPU-before.CPU, c.Reads-before.Reads, c.Written-before.Written, c.Flushes-before.Flushes
	c.Syncs, c.Checkpoints, c.Received = c.Syncs-before.Syncs, c.Checkpoints-before.Checkpoints, c.Received-before.Received
	return c
}

// A node is a child process. It prints its counts for each line on its standard input, and once more
// after it has stopped at the end of that input.
type node struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	out *json.Decoder
}

func startNode(ctx context.Context, j job) (*node, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	encoded, err := json.Marshal(j)
	if err != nil {
		return nil, err
	}
	n := &node{cmd: exec.CommandContext(ctx, self)}
	n.cmd.Env, n.cmd.Stderr = append(os.Environ(), "GOGC=100", nodeVariable+"="+string(encoded)), os.Stderr
	if n.in, err = n.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := n.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	n.out = json.NewDecoder(out)
	return n, n.cmd.Start()
}

func (n *node) counts() (c counts, err error) {
	if _, err := fmt.Fprintln(n.in); err != nil {
		return c, err
	}
	return c, n.out.Decode(&c)
}

// stop ends the process. Its final counts include the last checkpoint.
func (n *node) stop() (c counts, err error) {
	n.in.Close()
	err = n.out.Decode(&c)
	return c, errors.Join(err, n.cmd.Wait())
}

// becomeNode executes the job and exits, if this is a child process.
func becomeNode() {
	encoded := os.Getenv(nodeVariable)
	if encoded == "" {
		return
	}
	var j job
	err := json.Unmarshal([]byte(encoded), &j)
	if err == nil {
		err = j.run()
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "scale: %s: %v\n", j.Dir, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func (j *job) run() error {
	if err := os.MkdirAll(j.Dir, 0o700); err != nil {
		return err
	}
	d := &disk{FS: vfs.Dir(j.Dir), dir: j.Dir, discard: j.Discard}
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	options := store.Options{FS: d, Log: log, CacheBytes: j.Cache, ScrubBytes: -1}
	out := json.NewEncoder(os.Stdout)
	if j.Leader == "" {
		stats, err := j.prepare(options)
		return errors.Join(err, out.Encode(count(d, chunkserver.Stats{Store: stats})))
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	s, err := chunkserver.New(chunkserver.Config{Dir: j.Dir, Servers: []string{j.Leader}, Listeners: []net.Listener{listener}, Host: j.Name, Store: options, Log: log})
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var last counts
	go func() {
		defer stop()
		for lines, more := bufio.NewScanner(os.Stdin), true; more; {
			more = lines.Scan()
			stats, _ := s.Stats() // a failed store ends Run
			last = count(d, stats)
			if more {
				out.Encode(last)
			}
		}
	}()
	if err := errors.Join(s.Run(ctx), s.Close()); err != nil {
		return err
	}
	stats, _ := s.Stats()
	final := count(d, stats)
	final.Used, final.Memory, final.Mapped = last.Used, last.Memory, last.Mapped
	return out.Encode(final)
}

// count returns the counts of this process. bbolt bypasses the wrapper, so its reads count as major
// page faults, its writes as the kernel reports them, and its syncs as two per checkpoint.
func count(d *disk, stats chunkserver.Stats) counts {
	var usage syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // cannot fail
	checkpoints := float64(stats.Store.Checkpoints.Count)
	return counts{
		CPU:     time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds(),
		Reads:   float64(d.reads.Load()) + float64(usage.Majflt),
		Written: max(float64(d.written.Load()), procValue("io", "write_bytes")+float64(d.discarded.Load())),
		Flushes: float64(d.flushes.Load()) + 2*checkpoints,
		Syncs:   float64(stats.Store.Syncs.Count), Checkpoints: checkpoints,
		Received: float64(stats.Copied), Used: float64(stats.Store.Used),
		Memory: 1024 * procValue("status", "RssAnon"), Mapped: 1024 * procValue("status", "RssFile"),
	}
}

// procValue returns a number from a file in /proc/self, or 0.
func procValue(file, key string) (value float64) {
	text, _ := os.ReadFile("/proc/self/" + file)
	_, rest, _ := strings.Cut(string(text), "\n"+key+":")
	fmt.Sscan(rest, &value)
	return value
}
