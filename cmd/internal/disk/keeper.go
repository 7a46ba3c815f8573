package disk

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/keeper"
)

func init() { keeper.Main(loadKeeperTask) }

// loadKeeperTask returns the task for the disk that is recorded in a directory.
func loadKeeperTask(record string) (keeper.Task, error) {
	d, err := readRecord(record)
	if err != nil {
		return keeper.Task{}, err
	}

	stalled := fmt.Errorf("its I/O has waited for more than %v, because %s", d.Patience, d.stallCauses())
	task := keeper.Task{
		Name: d.Name, Socket: d.keeperSocket(),
		Needed: func() bool { return isRecorded(record, d) },
		MountPoint: func() (string, error) {
			now, err := readRecord(record)
			return now.Mount, err
		},
		Stalled:   stalled,
		Transport: func() (string, error) { return d.transport().find(d) },
		Disconnect: func(cause error) error {
			if cause == stalled {
				return d.asRecordedIn(record).disconnectStalled(cause)
			}
			return d.transport().disconnect(d)
		},
	}
	if d.failsAsAWhole() {
		task.Patience = d.Patience
	}
	if d.kind().isJob() {
		task.Watches = append(task.Watches, func(ctx context.Context) { d.shutDownAfterFailure(ctx, record) })
	}
	if d.needsFenceWatch() {
		task.Watches = append(task.Watches, func(ctx context.Context) { d.failWhenFenced(ctx, record) })
	}
	return task, nil
}

func (d Disk) keeperSocket() keeper.Socket { return keeper.Socket("/run/localsnap/keepers/" + d.ID) }

func (d Disk) hasKeeper() bool { return d.isHeldByKeeper() || d.needsFenceWatch() }

// isHeldByKeeper reports whether a keeper has the disk's device open.
func (d Disk) isHeldByKeeper() bool { return d.Contained || d.kind().isJob() }

// failsAsAWhole reports whether the keeper disconnects the disk after its Patience, instead of each request timing out.
// A job must not lose single writes, because ext4 would read them as zeros. The process of a private copy with local
// writes keeps that rule itself.
func (d Disk) failsAsAWhole() bool {
	return d.kind() == draft || d.kind() == jobCopy && !d.writesLocally()
}

// startKeeper starts the keeper of a disk that has just got its device, if it needs one.
func (r *record) startKeeper() error {
	d := r.disk
	if !d.hasKeeper() {
		return nil
	}
	dir, err := filepath.Abs(r.dir.Name())
	if err != nil {
		return err
	}

	var held string
	if d.isHeldByKeeper() {
		held = d.Device
	}
	if err := d.host().startKeeper(held, dir); err != nil {
		return fmt.Errorf("start the keeper of %s: %w", d.Volume, err)
	}
	if d.Contained {
		return d.removeAtLastClose()
	}
	return nil
}

// askKeeper sends a request to the disk's keeper, and waits until that has carried it out.
func (d Disk) askKeeper(ctx context.Context, request keeper.Request) error {
	return d.host().askKeeper(ctx, d, request)
}

// stopKeeper ends the keeper of a disk that is disconnected. A keeper that misses the request exits with the record.
func (d Disk) stopKeeper(ctx context.Context) {
	if d.hasKeeper() {
		d.host().stopKeeper(ctx, d)
		os.Remove(d.causeFile())
	}
}

// outageLimit returns how long the disk's driver waits for a connection before it fails a request.
func (d Disk) outageLimit() time.Duration {
	if d.failsAsAWhole() {
		return d.Patience + keeper.DraftMargin
	}
	return d.Patience
}
