// Package claims keeps the label of each volume equal to the name of its PersistentVolumeClaim. After the
// loss of a Kubernetes cluster, only the labels show which volume belonged to which workload.
//
// CreateVolume sets the first label, but a PersistentVolume can get another claim without any CSI call.
// KubeVirt's importer, CDI, fills a volume under a temporary claim and then binds it to the real one.
package claims

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"path"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/csi"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/cmd/internal/platform/kube"
)

// period is the pause between two passes, and the time limit of one.
const period = time.Minute

// A Labeler labels the volumes of one user. It has no state, and several may run at once.
type Labeler struct {
	Kube *kube.Client
	API  *client.Client
	User string
	Log  *slog.Logger
}

// Run corrects labels until ctx ends.
func (l Labeler) Run(ctx context.Context) {
	for pause := time.Duration(0); sleep.For(ctx, pause) == nil; pause = period {
		if err := l.pass(ctx); err != nil && ctx.Err() == nil {
			l.Log.Warn("cannot label all volumes with their claims, retrying", "err", err)
		}
	}
}

type persistentVolume struct {
	Spec struct {
		CSI      kube.CSIVolume
		ClaimRef struct{ Namespace, Name string }
	}
	Status struct{ Phase string }
}

// pass labels each bound volume. Any other volume keeps the name of its last claim. It continues after
// a failure, and returns the first.
func (l Labeler) pass(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, period)
	defer cancel()
	all, err := kube.List[persistentVolume](ctx, l.Kube, "/api/v1/persistentvolumes", "")
	if err != nil {
		return err
	}
	labels := make(map[string]string) // by path
	dirs := make(map[string]bool)
	for _, v := range all {
		file, claim := v.Spec.CSI.VolumeHandle, v.Spec.ClaimRef
		// Kubernetes sorts the list. So if several entries name one volume, the same one wins in each pass.
		if v.Spec.CSI.Driver == csi.Name && v.Status.Phase == "Bound" {
			labels[file] = path.Join(claim.Namespace, claim.Name)
			dirs[path.Dir(file)] = true
		}
	}
	for dir := range dirs {
		err = cmp.Or(err, l.labelIn(ctx, dir, labels))
	}
	return err
}

// labelIn corrects the labels in one directory.
func (l Labeler) labelIn(ctx context.Context, dir string, labels map[string]string) (first error) {
	for f, err := range client.All(func(p client.Page) ([]client.FileInfo, error) {
		found, err := l.API.ListFile(ctx, client.ListFileRequest{User: l.User, Dir: dir, Page: p})
		return found.FileInfos, err
	}) {
		if err != nil {
			return fmt.Errorf("list %s: %w", dir, err)
		}
		label, bound := labels[f.File]
		if !bound || label == f.Label {
			continue
		}
		if err := l.API.LabelFile(ctx, client.LabelFileRequest{User: l.User, File: f.File, Label: label}); err != nil {
			first = cmp.Or(first, fmt.Errorf("label %s: %w", f.File, err))
		}
	}
	return first
}
