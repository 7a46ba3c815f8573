package diskmount

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/program"
)

// partition is a part of a disk. Number 0 is the whole disk.
type partition struct {
	number       int
	offset, size uint64 // in bytes; size 0 extends to the end
	sectorSize   uint32
	kind         string // type of its file system; empty if there is none
	container    string // type of the LVM, LUKS or RAID data that it holds instead, if any
}

func (p partition) unknown() bool { return p.kind == "" && p.container == "" }

// ErrNoFileSystem means that a disk or partition has nothing that can be mounted directly.
var ErrNoFileSystem = errors.New("no file system found")

// choosePartition returns the partition with this number or, for 0, the only one with a file system. It
// warns of the partitions whose files it cannot reach.
func choosePartition(ctx context.Context, file, number int, log *slog.Logger) (partition, error) {
	all, err := partitions(ctx, file)
	if err != nil {
		return partition{}, err
	}
	for _, p := range all {
		if p.container != "" {
			log.Warn("the files in LVM, LUKS or RAID are not mounted; to reach them, use localsnap backup serve", "partition", p.number, "type", p.container)
		}
	}
	all = slices.DeleteFunc(all, func(p partition) bool { return p.kind == "" })
	var names []string
	for _, p := range all {
		if p.number == number || number == 0 && len(all) == 1 {
			return p, nil
		}
		names = append(names, fmt.Sprintf("%d (%s, %d MiB)", p.number, p.kind, p.size>>20))
	}
	switch {
	case len(all) == 0:
		return partition{}, ErrNoFileSystem
	case all[0].number == 0:
		return partition{}, errors.New("the disk has no partitions: omit --partition")
	}
	return partition{}, fmt.Errorf("the partitions with a file system are %s: select one with --partition", strings.Join(names, ", "))
}

// partitions returns the whole disk if it has a file system or container, and otherwise the partitions that have one.
func partitions(ctx context.Context, file int) ([]partition, error) {
	for _, sectorSize := range []uint32{512, 4096} { // a partition table does not record its sector size
		all, err := probeDisk(ctx, file, sectorSize)
		all = slices.DeleteFunc(all, partition.unknown)
		if len(all) > 0 || err != nil {
			return all, err
		}
	}
	return nil, nil
}

func probeDisk(ctx context.Context, file int, sectorSize uint32) (all []partition, err error) {
	whole := partition{sectorSize: sectorSize}
	loop, err := attachLoop(file, whole)
	if err != nil {
		return nil, err
	}
	defer loop.Close()
	if err := whole.probe(ctx, loop.Name()); err != nil || whole.kind != "" {
		return []partition{whole}, err
	}
	table, err := program.Run(ctx, "partx", "--raw", "--noheadings", "--output=NR,START,SECTORS", "-", loop.Name())
	if _, none := errors.AsType[*exec.ExitError](err); err != nil && !none || ctx.Err() != nil {
		return nil, errors.Join(err, ctx.Err())
	}
	for line := range strings.Lines(table) {
		p := whole
		if _, err := fmt.Sscan(line, &p.number, &p.offset, &p.size); err != nil {
			return nil, fmt.Errorf("unexpected output of partx: %q", line)
		}
		p.offset, p.size = p.offset*512, p.size*512 // whatever the sector size
		if err := p.probe(ctx, loop.Name()); err != nil {
			return nil, err
		}
		all = append(all, p)
	}
	if len(all) == 0 { // RAID metadata at the end of the last partition is also at the end of the disk
		return []partition{whole}, nil
	}
	return all, nil
}

// blkidNotFound is the exit code of blkid if there is no signature.
const blkidNotFound = 2

// probe sets p.kind or p.container. Device is the whole disk.
func (p *partition) probe(ctx context.Context, device string) (err error) {
	p.kind, err = p.signature(ctx, device, "filesystem")
	if err == nil && p.kind == "" {
		p.container, err = p.signature(ctx, device, "raid,crypto") // blkid counts LVM as RAID
	}
	return err
}

// signature returns the type of the partition's content, if it has one of blkid's usages.
func (p *partition) signature(ctx context.Context, device, usages string) (string, error) {
	found, err := program.Run(ctx, "blkid", "--probe", "--usages="+usages, "--output=value", "--match-tag=TYPE",
		fmt.Sprint("--offset=", p.offset), fmt.Sprint("--size=", p.size), device)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == blkidNotFound {
		return "", nil
	}
	return found, err
}

const (
	loopControl = "/dev/loop-control"
	// loopAttempts bounds the retries when other processes take the free loop device first.
	loopAttempts = 100
)

// attachLoop opens a new loop device for a partition of file. The kernel detaches it at its last close.
func attachLoop(file int, p partition) (*os.File, error) {
	control, err := os.Open(loopControl)
	if err != nil {
		return nil, err
	}
	defer control.Close()
	config := unix.LoopConfig{Fd: uint32(file), Size: p.sectorSize, Info: unix.LoopInfo64{Offset: p.offset, Sizelimit: p.size, Flags: unix.LO_FLAGS_AUTOCLEAR}}
	for attempt := 1; ; attempt++ {
		index, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, fmt.Errorf("find a free loop device: %w", err)
		}
		loop, err := os.OpenFile(fmt.Sprint("/dev/loop", index), os.O_RDWR, 0)
		if err == nil {
			if err = unix.IoctlLoopConfigure(int(loop.Fd()), &config); err == nil {
				return loop, nil
			}
			loop.Close()
		}
		if !errors.Is(err, unix.EBUSY) && !errors.Is(err, unix.ENXIO) || attempt == loopAttempts {
			return nil, fmt.Errorf("configure /dev/loop%d, which requires Linux 5.8: %w", index, err)
		}
	}
}
