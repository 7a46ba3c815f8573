package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/localsnap/localsnap/chunkserver/nbd"
)

// The origin is the volume that the cycles clone. It has 1 GiB, with one block of data in each 16 MiB.
const (
	origin       = "/origin"
	originBlocks = 64
	blockSpacing = 16 << 20
)

// block returns 4 KiB that identify a volume and an offset.
func block(volume string, offset int64) []byte {
	return bytes.Repeat(fmt.Appendf(nil, "%16s%16d", volume, offset), 128)
}

func (n *nodes) gateway() nbd.Client {
	return nbd.Client{Address: filepath.Join(n.dataDir(1), "gateway", "nbd.sock")}
}

func (n *nodes) openOrigin(ctx context.Context) (err error) {
	if err := n.callAPI(ctx, n.balancer(), "CreateFile&Size=1&File="+origin); err != nil {
		return err
	}
	n.writer, err = n.gateway().Open(ctx, origin)
	return err
}

func (n *nodes) fillOrigin(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for i := range int64(originBlocks) {
		if err := n.writer.WriteAt(ctx, block(origin, i*blockSpacing), i*blockSpacing); err != nil {
			return err
		}
	}
	return nil
}

// cycle acts like a CI job. It clones a new snapshot of the origin, uses the clone, and deletes both.
func (n *nodes) cycle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	number := serial.Add(1)
	snapshot, clone := fmt.Sprintf("&File=%s&Name=s%d", origin, number), fmt.Sprint("/v", number)

	if err := n.callAPI(ctx, n.balancer(), "CreateSnapshot"+snapshot); err != nil {
		return err
	}
	if err := n.callAPI(ctx, n.balancer(), "Clone"+snapshot+"&Destination="+clone); err != nil {
		return err
	}
	if err := n.replaceBlock(ctx, clone, number%originBlocks*blockSpacing); err != nil {
		return err
	}

	if err := n.callAPI(ctx, n.balancer(), "DeleteFile&File="+clone); err != nil {
		return err
	}
	return n.callAPI(ctx, n.balancer(), "DeleteSnapshot"+snapshot)
}

// replaceBlock writes a block of a clone, and verifies its content before and after.
func (n *nodes) replaceBlock(ctx context.Context, clone string, offset int64) error {
	disk, err := n.gateway().Open(ctx, clone)
	if err != nil {
		return err
	}
	expect := func(want []byte) error {
		got, err := disk.Read(ctx, offset, int64(len(want)))
		if err == nil && !bytes.Equal(got, want) {
			return fmt.Errorf("%s has %.32q, want %.32q", clone, got, want)
		}
		return err
	}

	inherited, own := block(origin, offset), block(clone, offset)
	return errors.Join(expect(inherited), disk.WriteAt(ctx, own, offset), expect(own), disk.Close(true))
}
