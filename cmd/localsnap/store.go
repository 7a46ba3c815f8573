package main

import (
	"context"
	"fmt"
	"io"

	"github.com/alecthomas/kong"
	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// storeCmd examines the directory of a stopped chunkserver. It works offline and is read-only.
type storeCmd struct {
	JSON bool `name:"json" help:"Print JSON instead of tables."`

	Inspect storeInspect `cmd:"" help:"Show the volumes, copysets and journal in a stopped chunkserver's directory."`
	Verify  storeVerify  `cmd:"" help:"Verify the checksums of all data in a stopped chunkserver's directory."`

	out, err io.Writer
}

func (s *storeCmd) AfterApply(k *kong.Context) error {
	s.out, s.err = k.Stdout, k.Stderr
	k.Bind(s)
	return nil
}

// storeDir is the argument that names a directory.
type storeDir struct {
	Dir string `arg:"" help:"The chunkserver's --data directory. For localsnap dev, one of DATA/chunkserver1 to DATA/chunkserver3."`
}

type storeInspect struct {
	storeDir
	Layers bool `help:"Also list each layer (the blocks written to one chunk between two snapshots)."`
}

func (*storeInspect) Help() string {
	return `The report includes journal records after the last checkpoint, which the chunkserver replays when it starts.
The directory is not modified. Data blocks are not read; use verify to check them. The exit code is 1 if the store is damaged. For example:

  localsnap store inspect ./data/chunkserver1
  localsnap store inspect ./data/chunkserver1 --layers --json | jq '.Layers[] | select(.Volume == 3)'`
}

// storeReport is the output of inspect. Sizes are in bytes.
type storeReport struct {
	Store    string
	Cluster  string
	Version  int
	Data     uint64
	Journal  store.Journal
	Volumes  []volumeReport
	Copysets []copysetReport
	Layers   []layerReport `json:",omitempty"`
	Damage   []string
}

type volumeReport struct {
	Volume         chunk.VolumeID
	Chunks, Layers int
	Data, Zeros    uint64
}

type copysetReport struct {
	Copyset      chunk.CopysetID
	Promised     chunk.Epoch
	Epoch        chunk.Epoch // of the last entry
	Last, Commit chunk.LSN
}

type layerReport struct {
	Volume      chunk.VolumeID
	Chunk       uint32
	Seq         chunk.Seq
	Data, Zeros uint64
}

func (c *storeInspect) Run(s *storeCmd) error {
	i, err := store.Inspect(c.Dir)
	if err != nil {
		return err
	}
	defer i.Close()
	r := report(i, c.Layers)
	if err := show(s.out, s.JSON, r, r.print); err != nil {
		return err
	}
	if len(r.Damage) > 0 {
		return fmt.Errorf("%s is damaged", c.Dir)
	}
	return nil
}

func report(i *store.Inspection, withLayers bool) *storeReport {
	r := &storeReport{
		Store: i.ID, Cluster: i.Cluster, Version: i.Version, Data: i.Used, Journal: i.Journal,
		Volumes: []volumeReport{}, Copysets: []copysetReport{}, Damage: []string{},
	}
	if i.Damage != nil {
		r.Damage = append(r.Damage, i.Damage.Error())
	}
	for _, s := range i.Copysets {
		r.Copysets = append(r.Copysets, copysetReport{s.Copyset, s.Promised, s.LastEpoch, s.Last, s.Commit})
	}
	var last chunk.Ref
	err := i.Layers(func(l store.LayerInfo) {
		data, zeros := uint64(l.Data)*chunk.BlockSize, uint64(l.Zeros)*chunk.BlockSize
		if l.Ref.Volume != last.Volume {
			r.Volumes = append(r.Volumes, volumeReport{Volume: l.Ref.Volume})
		}
		v := &r.Volumes[len(r.Volumes)-1]
		if l.Ref != last {
			v.Chunks++
		}
		last = l.Ref
		v.Layers++
		v.Data += data
		v.Zeros += zeros
		if withLayers {
			r.Layers = append(r.Layers, layerReport{l.Ref.Volume, l.Ref.Index, l.Seq, data, zeros})
		}
	})
	if err != nil {
		r.Damage = append(r.Damage, err.Error())
	}
	return r
}

func (r *storeReport) print(w io.Writer) error {
	cluster := "no cluster yet"
	if r.Cluster != "" {
		cluster = "cluster " + r.Cluster
	}
	j := r.Journal
	if j.Dir != "" {
		fmt.Fprintf(w, "journal directory %s\n", j.Dir)
	}
	fmt.Fprintf(w, "store %s of %s, version %d, with %s of data\n", r.Store, cluster, r.Version, bytesize.About(r.Data))
	fmt.Fprintf(w, "journal segments %d to %d of %s each, %d spare; %s since the last checkpoint, replayed in memory\n\n",
		j.First, j.Last, bytesize.Text(uint64(j.SegmentBytes)), j.Spares, english.Plural(j.Pending, "record", ""))
	err := table(w, "VOLUME\tCHUNKS\tLAYERS\tDATA\tZEROS", len(r.Volumes), func(i int) row {
		v := r.Volumes[i]
		return row{v.Volume, v.Chunks, v.Layers, bytesize.About(v.Data), bytesize.About(v.Zeros)}
	})
	if err != nil {
		return err
	}
	fmt.Fprintln(w)
	err = table(w, "COPYSET\tEPOCH\tLAST\tCOMMITTED\tPROMISED EPOCH", len(r.Copysets), func(i int) row {
		c := r.Copysets[i]
		return row{c.Copyset, c.Epoch, c.Last, c.Commit, c.Promised}
	})
	if err != nil {
		return err
	}
	if len(r.Layers) > 0 {
		fmt.Fprintln(w)
		err = table(w, "VOLUME\tCHUNK\tSEQUENCE NUMBER\tDATA\tZEROS", len(r.Layers), func(i int) row {
			l := r.Layers[i]
			return row{l.Volume, l.Chunk, l.Seq, bytesize.About(l.Data), bytesize.About(l.Zeros)}
		})
	}
	for _, d := range r.Damage {
		fmt.Fprintf(w, "\n%s\n", d)
	}
	return err
}

type storeVerify struct{ storeDir }

func (*storeVerify) Help() string {
	return `Reads every block, the journal and the metadata, and looks for unreferenced files. Findings go to stdout and
progress to stderr. The directory is not modified. The exit code is 1 if the store is damaged. For example:

  localsnap store verify ./data/chunkserver1 && echo intact`
}

// storeFinding is the JSON form of a finding. Volume is 0 if it concerns the whole store, and Block
// is -1 if it concerns a whole layer or chunk.
type storeFinding struct {
	Volume chunk.VolumeID
	Chunk  uint32
	Seq    chunk.Seq
	Block  int
	Reason string
}

func (c *storeVerify) Run(ctx context.Context, s *storeCmd) error {
	i, err := store.Inspect(c.Dir)
	if err != nil {
		return err
	}
	defer i.Close()
	findings := []storeFinding{}
	bar := progress{w: s.err, what: "verifying " + c.Dir, terminal: isTerminal(s.err)}
	var done uint64
	err = i.Verify(ctx, func(f store.Finding) {
		findings = append(findings, storeFinding{f.Ref.Volume, f.Ref.Index, f.Seq, f.Block, f.Reason})
		if !s.JSON {
			bar.end()
			fmt.Fprintln(s.out, f)
		}
	}, func(n uint64) {
		done = n
		bar.at(int(100*done/max(1, i.Used)), false)
	})
	if err != nil {
		bar.end()
		return fmt.Errorf("verify %s: %w", c.Dir, err)
	}
	bar.at(100, true)
	result := struct {
		Store    string
		Verified uint64
		Findings []storeFinding
	}{i.ID, done, findings}
	err = show(s.out, s.JSON, result, func(w io.Writer) error {
		_, err := fmt.Fprintf(w, "verified %s of data: %s\n", bytesize.About(done), english.Plural(len(findings), "finding", ""))
		return err
	})
	if err == nil && len(findings) > 0 {
		err = fmt.Errorf("%s is damaged", c.Dir)
	}
	return err
}
