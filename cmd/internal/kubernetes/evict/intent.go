package evict

import (
	"context"
	"errors"
	"path"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
)

// An intent records that a pod may have lost its disks. Without it, a pod would run on with failed
// disks if the evictor was killed between fencing and deleting it, and the node then returned.
//
// It is stored as an empty directory in the cluster, which is cheap to poll. A label on the pod
// would need the right to modify every pod.
type intent struct{ namespace, uid string }

// abandonedAfter is the number of rounds that exceeds the timeout of the evictor that recorded an intent.
const abandonedAfter = int(timeout/interval) + 2

func intentOf(pod kube.Metadata) intent { return intent{pod.Namespace, pod.UID} }

func (e *Evictor) intentDir() string { return path.Join(e.Dir, ".evictions") }

func (e *Evictor) pathOf(i intent) string { return path.Join(e.intentDir(), i.namespace+"_"+i.uid) }

func (e *Evictor) recordIntents(ctx context.Context, pods []*pod) error {
	if len(pods) == 0 {
		return nil
	}
	// The driver created e.Dir when it registered with a kubelet.
	if err := e.API.CreateDir(ctx, client.CreateDirRequest{User: e.User, File: e.intentDir()}); err != nil {
		return err
	}
	return each(pods, func(_ int, p *pod) error {
		return e.API.CreateDir(ctx, client.CreateDirRequest{User: e.User, File: e.pathOf(intentOf(p.Metadata))})
	})
}

func (e *Evictor) removeIntent(ctx context.Context, i intent) error {
	return e.API.DeleteFile(ctx, client.DeleteFileRequest{User: e.User, File: e.pathOf(i)})
}

// finishAbandoned deletes the pods whose eviction began but did not complete. The deletion is
// graceful, which is safe in any state of the node. If the node is dead, visit forces it.
func (e *Evictor) finishAbandoned(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	rounds := make(map[intent]int)
	abandoned := make(map[string][]intent) // by namespace
	for f, err := range client.All(func(p client.Page) ([]client.FileInfo, error) {
		found, err := e.API.ListFile(ctx, client.ListFileRequest{User: e.User, Dir: e.intentDir(), Page: p})
		return found.FileInfos, err
	}) {
		if client.Refused(err, client.NotExist) {
			break
		}
		if err != nil {
			return err
		}
		namespace, uid, ok := strings.Cut(path.Base(f.File), "_")
		if !ok || f.Type != client.Directory {
			continue
		}
		i := intent{namespace, uid}
		rounds[i] = e.intents[i] + 1
		if rounds[i] >= abandonedAfter {
			abandoned[namespace] = append(abandoned[namespace], i)
		}
	}
	e.intents = rounds
	var failed error
	for namespace, intents := range abandoned {
		failed = errors.Join(failed, e.finish(ctx, namespace, intents))
	}
	return failed
}

// finish completes abandoned evictions in one namespace.
func (e *Evictor) finish(ctx context.Context, namespace string, intents []intent) error {
	pods, err := e.Kube.PodsIn(ctx, namespace)
	if err != nil {
		return err
	}
	return each(intents, func(_ int, i intent) error {
		if at := slices.IndexFunc(pods, func(p kube.Pod) bool { return p.Metadata.UID == i.uid }); at >= 0 {
			if err := e.Kube.DeletePod(ctx, pods[at].Metadata); err != nil {
				return err
			}
			e.publish(ctx, newEvent(podReference(pods[at].Metadata), evicted, "Deleted the pod, because an interrupted eviction may have revoked its volumes"))
		}
		return e.removeIntent(ctx, i)
	})
}
