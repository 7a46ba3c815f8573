// Command scale measures what a chunkserver costs when it is large and old, and compares each figure
// with its target. It counts CPU time, bytes, disk requests and memory, which depend little on other
// load on the machine. Only the time to stop and the rebuild rates are wall-clock figures. The rates
// are relative to a plain copy in the same run.
//
// Each chunkserver is a child process on a file system wrapper that counts requests (disk.go). This
// program plays the metadata leader and the gateway (cluster.go). Filling terabytes over a network
// would take hours, so the children write the initial data straight to their stores (prepare.go).
//
// "Aged" means filled sequentially, and then 48 rounds of random 4 KiB writes to 1% of the blocks,
// with one snapshot per round of which 24 are kept.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// settings holds the flags.
type settings struct {
	dir      string
	filled   string // keeps filled stores without data between runs
	sizes    []uint64
	aged     bytesize.Bytes // at most this much of a size is aged
	stored   bytesize.Bytes // larger sizes discard their data
	rate     bytesize.Bytes // data for the rebuild rates
	cache    bytesize.Bytes
	timed    bool
	small    bool // only small requests to a fresh store
	requests int  // per measurement
	rounds   int  // of aging
}

func main() {
	becomeNode()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:], os.Stdout, os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "scale:", err)
		os.Exit(1)
	}
}

func parseFlags(args []string) (settings, error) {
	var s settings
	flags := flag.NewFlagSet("scale", flag.ContinueOnError)
	size := func(to *bytesize.Bytes, name string, value bytesize.Bytes, usage string) {
		*to = value
		flags.Func(name, fmt.Sprintf("%s (default %v)", usage, value), func(text string) error { return to.UnmarshalText([]byte(text)) })
	}
	flags.StringVar(&s.dir, "dir", os.TempDir(), "directory on the disk to measure")
	flags.StringVar(&s.filled, "filled", "", "keep filled stores without data in this `directory` on the file system of -dir, and reuse them in later runs")
	sizes := flags.String("sizes", "16G,256G,4T", "data per chunkserver, ascending; empty for the rebuild figures only")
	size(&s.aged, "aged", 256<<30, "age at most this much of each size")
	size(&s.stored, "stored", 256<<30, "discard the data of larger sizes below the store, and of sizes that do not fit")
	size(&s.rate, "rate", 4<<30, "data for measuring rebuild rates")
	size(&s.cache, "cache", 256<<20, "cache of each store")
	flags.BoolVar(&s.timed, "timed", true, "measure rebuild rates, which needs an idle machine")
	flags.BoolVar(&s.small, "small", false, "measure only small requests to a fresh store, with its index in the page cache; needs root")
	flags.IntVar(&s.requests, "requests", 700_000, "random writes per measurement; the default spans five checkpoints")
	flags.IntVar(&s.rounds, "rounds", 48, "rounds of aging; 8760 is a year of hourly snapshots")
	if err := flags.Parse(args); err != nil {
		return s, err
	}
	for text := range strings.FieldsFuncSeq(*sizes, func(r rune) bool { return r == ',' }) {
		var size bytesize.Bytes
		if err := size.UnmarshalText([]byte(text)); err != nil {
			return s, err
		}
		s.sizes = append(s.sizes, uint64(size))
	}
	for _, size := range append([]uint64{uint64(s.aged), uint64(s.rate)}, s.sizes...) {
		if size%chunk.Size != 0 {
			return s, fmt.Errorf("size %v is not a multiple of 16M", bytesize.Bytes(size))
		}
	}
	if s.requests < 100 || s.rounds < kept {
		return s, fmt.Errorf("-requests must be at least 100, and -rounds at least %d", kept)
	}
	return s, nil
}

// discards reports whether the data of a size must be discarded. Two replicas and their snapshots
// have to fit.
func (s *settings) discards(size uint64) (bool, error) {
	space, err := vfs.Dir(s.dir).Space()
	return size > uint64(s.stored) || 4*size > space.Free.Bytes, err
}

// measure adds the column of one size to a table.
func (s *settings) measure(ctx context.Context, size uint64, discard bool, to *table, log io.Writer) error {
	measures := []func(*cluster, *column) error{measureFresh, measureAged}
	if s.small {
		measures = []func(*cluster, *column) error{measureSmall}
	}
	for _, measure := range measures {
		err := withCluster(ctx, s, size, discard, log, func(c *cluster) error { return measure(c, to.column(c.title(), discard)) })
		if err != nil {
			return err
		}
	}
	return nil
}

// run prints the tables to out, and its progress to log.
func run(ctx context.Context, args []string, out, log io.Writer) error {
	s, err := parseFlags(args)
	if err != nil {
		return err
	}
	var sized, other table
	baseline := false // the first size has been measured without data
	for _, size := range s.sizes {
		discard, err := s.discards(size)
		if discard && !baseline && size != s.sizes[0] { // discarding saves CPU time, so compare like with like
			err = s.measure(ctx, s.sizes[0], true, &sized, log)
		}
		baseline = baseline || discard
		if err == nil {
			err = s.measure(ctx, size, discard, &sized, log)
		}
		if err != nil {
			sized.print(out)
			return fmt.Errorf("%v: %w", bytesize.Bytes(size), err)
		}
		if size != s.sizes[len(s.sizes)-1] {
			sized.print(log) // the next size takes longer
		}
	}
	sized.addCostOfData(freshReadCPU, flat(2))
	sized.addCostOfData(freshWriteCPU, flat(2))
	sized.print(out)
	if s.small {
		return nil
	}
	rebuilds := other.column("rebuilds", false)
	err = withCluster(ctx, &s, min(uint64(s.rate), 128<<20), false, log, func(c *cluster) error { return measureSharing(c, rebuilds) })
	if err == nil && s.timed {
		err = withCluster(ctx, &s, uint64(s.rate), false, log, func(c *cluster) error { return measureRates(c, rebuilds) })
	}
	other.print(out)
	return err
}
