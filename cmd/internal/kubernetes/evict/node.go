package evict

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
)

// A suspect is a node that is not Ready.
type suspect struct {
	*Evictor
	name string

	unleased map[string]int    // by volume path: consecutive rounds without a lease
	claims   map[string]claims // by pod UID; the volumes of a running pod cannot change
	events   events
}

// A view is the state of a suspect in one round.
type view struct {
	pods    []*pod   // those that use localsnap volumes
	volumes []volume // those that the pods use, or that are attached to the node
}

// visit evicts the pods that can leave the node, if it is dead.
func (s *suspect) visit(ctx context.Context) error {
	before := s.unleased
	s.unleased = make(map[string]int) // stays empty unless this round confirms the suspicion
	v, err := s.observe(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(v.volumes, func(v volume) bool { return v.connected }) {
		s.report(ctx, s.reference(), declined, "Pods stay, because the node's localsnap gateway still holds its lease")
		return nil
	}
	for _, vol := range v.volumes {
		if vol.obstacle == "" {
			s.unleased[vol.path] = before[vol.path] + 1
		}
	}
	leaving, free := plan(v, func(path string) bool { return s.unleased[path] >= confirmations })
	if len(free) > 0 {
		err = s.evict(ctx, leaving, free)
	}
	for _, p := range v.pods {
		if p.stays != "" {
			s.report(ctx, podReference(p.Metadata), declined, fmt.Sprintf("The pod stays on node %s, because %s", s.name, p.stays))
		}
	}
	return err
}

// observe reads the node's pods and volumes. The view is empty if the node has returned.
func (s *suspect) observe(ctx context.Context) (view, error) {
	attached, pods, _, err := s.usage(ctx)
	if err != nil {
		return view{}, err
	}
	paths := attached
	for _, p := range pods {
		paths = append(paths, p.volumes...)
	}
	slices.Sort(paths)
	paths = slices.Compact(paths)
	v := view{pods: pods, volumes: make([]volume, len(paths))}
	return v, each(paths, func(i int, path string) (err error) {
		v.volumes[i], err = s.volume(ctx, path)
		return err
	})
}

// usage returns the node, the localsnap volumes that are attached to it, and its pods that use
// any. It returns no volumes or pods if the node is Ready or deleted.
func (s *suspect) usage(ctx context.Context) (attached []string, pods []*pod, node kube.Node, err error) {
	node, err = s.Kube.Node(ctx, s.name)
	if kube.NotFound(err) {
		return nil, nil, node, nil
	}
	ready, since := node.Ready()
	if err != nil || ready {
		return nil, nil, node, err
	}
	pods, err = s.pods(ctx, since)
	return node.Attached(csi.Name), pods, node, err
}

// plan returns the pods that leave now, and the volumes that no other pod on the node uses. It
// completes the reasons of the pods that stay. A pod that only awaits confirmation has none.
func plan(v view, confirmed func(path string) bool) (leaving []*pod, free []volume) {
	obstacles := make(map[string]string) // by path, for the volumes that the node keeps for now
	for _, vol := range v.volumes {
		if !confirmed(vol.path) {
			obstacles[vol.path] = vol.obstacle
		}
	}
	// A pod that stays keeps all its volumes, so the pods that share one of them stay too.
	leaving = slices.Clone(v.pods)
	for n := -1; n != len(leaving); {
		n = len(leaving)
		leaving = slices.DeleteFunc(leaving, func(p *pod) bool { return p.holdBack(obstacles) })
	}
	for _, vol := range v.volumes {
		if _, kept := obstacles[vol.path]; !kept {
			free = append(free, vol)
		}
	}
	return leaving, free
}

// evict takes the volumes from the node and deletes the pods, which use no other volumes.
func (s *suspect) evict(ctx context.Context, pods []*pod, volumes []volume) error {
	if err := s.recordIntents(ctx, pods); err != nil {
		return err
	}
	if err := each(volumes, func(_ int, v volume) error { return s.fence(ctx, v) }); err != nil {
		return err
	}
	err := each(pods, func(_ int, p *pod) error {
		if err := s.Kube.ForceDeletePod(ctx, p.Metadata); err != nil {
			return err
		}
		s.report(ctx, podReference(p.Metadata), evicted,
			fmt.Sprintf("Revoked the pod's volumes and deleted it, because node %s is not Ready and its localsnap gateway has lost its lease", s.name))
		return s.removeIntent(ctx, intentOf(p.Metadata))
	})
	return errors.Join(err, s.release(ctx, volumes))
}

// fence deletes the node's reservations of a volume. It fails if the gateway has attached the
// volume again since it was observed, because the leader needs a moment to end that attachment.
func (s *suspect) fence(ctx context.Context, v volume) error {
	if len(v.reservations) == 0 {
		return nil
	}
	for _, id := range v.reservations {
		if err := s.API.DeleteReservation(ctx, client.DeleteReservationRequest{User: s.User, UUID: id}); err != nil {
			return err
		}
	}
	found, err := s.API.GetAttachments(ctx, client.VolumeAttachmentsRequest{User: s.User, File: v.path})
	if slices.ContainsFunc(found.Attachments, func(a client.Attachment) bool { return slices.Contains(v.reservations, a.Reservation) }) {
		return fmt.Errorf("the gateway attached %s again just before its reservation was revoked", v.path)
	}
	return err
}

// release lets Kubernetes attach fenced volumes to other nodes. It skips the volumes of pods that
// still exist, because Kubernetes would attach those to this node again.
func (s *suspect) release(ctx context.Context, fenced []volume) error {
	attached, pods, node, err := s.usage(ctx)
	if err != nil {
		return err
	}
	unused := slices.DeleteFunc(slices.Clone(fenced), func(v volume) bool {
		return !slices.Contains(attached, v.path) || slices.ContainsFunc(pods, func(p *pod) bool { return slices.Contains(p.volumes, v.path) })
	})
	paths := make([]string, len(unused))
	err = each(unused, func(i int, v volume) error {
		paths[i] = v.path
		if m := v.attachment.Metadata; m.UID == "" || m.DeletionGracePeriodSeconds != nil {
			return nil
		}
		if err := s.Kube.DeleteVolumeAttachment(ctx, v.attachment); err != nil {
			return err
		}
		s.report(ctx, s.reference(), released, fmt.Sprintf("Revoked the node's reservation of volume %s and deleted its VolumeAttachment", v.path))
		return nil
	})
	if err != nil {
		return err
	}
	// While the node's status lists a volume as in use, the attach-detach controller notices the
	// deleted VolumeAttachment only in its periodic check, up to a minute later.
	if err := s.Kube.MarkUnused(ctx, node, csi.Name, paths); !kube.Conflict(err) {
		return err
	}
	return nil // the volumes are still attached, so the next round repeats this
}
