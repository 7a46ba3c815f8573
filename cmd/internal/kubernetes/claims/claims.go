// Package claims records each volume's claim and PersistentVolume in the volume's metadata, and turns such
// records back into manifests. After the loss of a namespace or of a Kubernetes cluster, only they show which
// volume belonged to which workload.
//
// CreateVolume sets the first label and record, but it knows neither the class nor the Secrets. A PersistentVolume
// can also get another claim without any CSI call: KubeVirt's importer, CDI, fills a volume under a temporary
// claim and then binds it to the real one.
package claims

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"path"
	"reflect"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// period is the pause between two passes, and the time limit of one.
	period = time.Minute
	// bindTime is how long Kubernetes gets to create and bind the PersistentVolume of a new volume.
	bindTime = 3 * time.Second
)

// A Labeler keeps the labels and records of one user's volumes current. It has no state, and several may run at once.
type Labeler struct {
	Kube    *kube.Client
	API     *client.Client
	User    string
	Created <-chan struct{} // optional; a value starts the next pass early
	Log     *slog.Logger
}

// Run corrects labels and records until ctx ends.
func (l Labeler) Run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := l.pass(ctx); err != nil && ctx.Err() == nil {
			l.Log.Warn("cannot record the claims of all volumes, retrying", "err", err)
		}
		select {
		case <-l.Created:
			_ = sleep.For(ctx, bindTime) // the loop ends with ctx
		case <-time.After(period):
		case <-ctx.Done():
		}
	}
}

// pass records each bound volume. Any other volume keeps the record of its last claim. It continues after
// a failure, and returns the first.
func (l Labeler) pass(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, period)
	defer cancel()
	all, err := kube.List[persistentVolume](ctx, l.Kube, "/api/v1/persistentvolumes", "")
	if err != nil {
		return err
	}
	records := make(map[string]client.PersistentVolume) // by path
	dirs := make(map[string]bool)
	for _, v := range all {
		file := v.Spec.CSI.VolumeHandle
		// Kubernetes sorts the list. So if several entries name one volume, the same one wins in each pass.
		if v.Spec.CSI.Driver == csi.Name && v.Status.Phase == "Bound" {
			records[file] = v.record()
			dirs[path.Dir(file)] = true
		}
	}
	for dir := range dirs {
		err = cmp.Or(err, l.correctIn(ctx, dir, records))
	}
	return err
}

// correctIn corrects the volumes in one directory.
func (l Labeler) correctIn(ctx context.Context, dir string, records map[string]client.PersistentVolume) (first error) {
	for f, err := range client.All(func(p client.Page) ([]client.FileInfo, error) {
		found, err := l.API.ListFile(ctx, client.ListFileRequest{User: l.User, Dir: dir, Page: p})
		return found.FileInfos, err
	}) {
		if err != nil {
			return fmt.Errorf("list %s: %w", dir, err)
		}
		if record, bound := records[f.File]; bound {
			first = cmp.Or(first, l.correct(ctx, f, record))
		}
	}
	return first
}

func (l Labeler) correct(ctx context.Context, f client.FileInfo, record client.PersistentVolume) error {
	if label := path.Join(record.Namespace, record.Claim); label != f.Label {
		if err := l.API.LabelFile(ctx, client.LabelFileRequest{User: l.User, File: f.File, Label: label}); err != nil {
			return fmt.Errorf("label %s: %w", f.File, err)
		}
	}
	if reflect.DeepEqual(f.PersistentVolume, &record) {
		return nil
	}
	err := l.API.SetPersistentVolume(ctx, client.SetPersistentVolumeRequest{User: l.User, File: f.File, PersistentVolume: record})
	if err == nil {
		return nil
	}
	return fmt.Errorf("record the PersistentVolume of %s: %w", f.File, err)
}
