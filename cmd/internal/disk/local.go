package disk

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fusedriver"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/overlayprocess"
	"github.com/localsnap/localsnap/internal/sleep"
)

// The disk of a job with a LocalStore writes locally. One process presents it as a file, which backs a loop device
// (localserve.go). That process connects to the cluster itself, so the disk has no relay.

const (
	// progressPeriod is the time between two messages about an upload.
	progressPeriod = 5 * time.Second
	// uploadRenewal is the time between two renewals of a draft during its upload.
	uploadRenewal = 15 * time.Second
)

func (d Disk) writesLocally() bool { return d.Local.Dir != "" }

func (d Disk) overlay() overlayprocess.Process {
	return overlayprocess.Process("/run/localsnap/overlays/" + d.ID)
}

// local is the driver of such a disk. It differs from fuse only in the server of the file.
type local struct{ fuse }

func (local) check() error { return cmp.Or(fusedriver.CheckLoop(), overlayprocess.CheckMemoryLimit()) }

func (local) served(d Disk) bool { return d.overlay().Running() }

func (local) connect(ctx context.Context, d Disk) (string, error) {
	return d.fuseDevice().CreateLoop(ctx)
}

func (l local) disconnect(d Disk) error {
	defer d.overlay().Stop()
	return l.fuse.disconnect(d)
}

// startOverlay starts the process of a disk whose route is chosen. It returns the address at which that serves NBD.
func (m *Machine) startOverlay(ctx context.Context, r *record) (socket string, err error) {
	records, err := filepath.Abs(filepath.Dir(r.dir.Name()))
	if err != nil {
		return "", err
	}
	if err := r.write(); err != nil {
		return "", err
	}

	args := []string{m.Program, "overlay", "--state", records, "--user=" + m.User, "--timeout=" + m.timeout().String(), "--", r.disk.Name}
	ctx, cancel := context.WithTimeout(ctx, 2*m.timeout()) // the process can name the cause after half of that
	defer cancel()
	if socket, err = m.host().startOverlay(ctx, r.disk, args); err != nil {
		return "", fmt.Errorf("open %s: %w", r.disk.Volume, err)
	}
	return socket, nil
}

// upload sends the local writes of a draft to the cluster. The draft's device must be flushed, and have no user.
func (c *draftCloser) upload(ctx context.Context) error {
	d := c.disk
	if !d.writesLocally() {
		return nil
	}

	var helpers sync.WaitGroup
	defer helpers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if !d.Transient { // the owner of a transient disk renews it
		helpers.Go(func() { c.machine.renewDraft(ctx, d) })
	}

	var latest atomic.Pointer[uploadProgress]
	return d.host().upload(ctx, d, func(sent, total int64) {
		c.stall.excuse()
		if isFirst := latest.Swap(&uploadProgress{sent, total}) == nil; isFirst {
			helpers.Go(func() { c.machine.showProgress(ctx, &latest) })
		}
	})
}

// An uploadProgress counts bytes.
type uploadProgress struct{ sent, total int64 }

// showProgress logs the latest progress at once, and then periodically until ctx ends.
func (m *Machine) showProgress(ctx context.Context, latest *atomic.Pointer[uploadProgress]) {
	var shown *uploadProgress
	for {
		now, message := latest.Load(), "uploading the job's writes"
		if now == shown {
			message = "the upload is waiting, as it does in a full pool or during an outage"
		}
		m.log().Info(message, "sent", humanize.IBytes(uint64(now.sent)), "total", humanize.IBytes(uint64(now.total)))
		shown = now

		if sleep.For(ctx, progressPeriod) != nil {
			return
		}
	}
}

// renewDraft keeps a draft alive until ctx ends, and for an outage after that.
func (m *Machine) renewDraft(ctx context.Context, d Disk) {
	lifetime := d.Patience + 2*uploadRenewal + m.timeout()
	request := client.RenewReservationRequest{User: m.User, UUID: d.Reservation, ExpiresIn: uint64(lifetime / time.Second)}

	for ctx.Err() == nil {
		pause := uploadRenewal
		if callNoReply(ctx, m, m.API.RenewReservation, request) != nil { // the upload reports a draft that has ended
			pause = retryPause
		}
		sleep.For(ctx, pause)
	}
}
