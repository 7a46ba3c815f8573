package evict

import (
	"context"
	"crypto/sha256"
	"fmt"
	"path"
	"sync"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
)

// The reasons of events.
const (
	evicted  = "Evicted"
	released = "VolumeReleased"
	declined = "EvictionDeclined"
)

// eventPeriod is how often an event is repeated while its cause lasts. Kubernetes deletes events
// after an hour.
const eventPeriod = 10 * time.Minute

func podReference(m kube.Metadata) kube.Reference {
	return kube.Reference{Kind: "Pod", Namespace: m.Namespace, Name: m.Name, UID: m.UID}
}

// reference uses the node's name as its UID, as the kubelet does and kubectl describe expects.
func (s *suspect) reference() kube.Reference {
	return kube.Reference{Kind: "Node", Name: s.name, UID: s.name}
}

// newEvent returns an event whose name depends only on its content and period, so that the API
// server drops the duplicates of other evictors.
func newEvent(object kube.Reference, reason, message string) kube.Event {
	now := time.Now()
	sum := sha256.Sum256(fmt.Append(nil, object, reason, message, now.Truncate(eventPeriod).Unix()))
	return kube.Event{Name: fmt.Sprintf("localsnap.%x", sum[:12]), Object: object, Source: csi.Name, Reason: reason, Message: message, Time: now}
}

// publish logs an event and sends it to Kubernetes. A failure does not stop an eviction.
func (e *Evictor) publish(ctx context.Context, event kube.Event) {
	e.Log.Warn(event.Message, "reason", event.Reason, "object", path.Join(event.Object.Kind, event.Object.Namespace, event.Object.Name))
	if err := e.Kube.CreateEvent(ctx, event); err != nil {
		e.Log.Warn("cannot record an event", "err", err)
	}
}

// report publishes an event about the node or one of its pods, at most once per period.
func (s *suspect) report(ctx context.Context, object kube.Reference, reason, message string) {
	if event := newEvent(object, reason, message); s.events.add(event) {
		s.publish(ctx, event)
	}
}

// events is the set of events in the current period.
type events struct {
	mu     sync.Mutex
	period time.Time
	names  map[string]bool
}

// add adds an event, and reports whether it is new.
func (s *events) add(e kube.Event) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if period := e.Time.Truncate(eventPeriod); !period.Equal(s.period) {
		s.period, s.names = period, make(map[string]bool)
	}
	known := s.names[e.Name]
	s.names[e.Name] = true
	return !known
}
