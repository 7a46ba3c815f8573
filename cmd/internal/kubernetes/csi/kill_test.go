package csi

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A hookTransport calls the hook in a request's context once the cluster has replied. The driver gets no reply if
// that ends the context.
type hookTransport struct{ next http.RoundTripper }

type hookKey struct{}

// clusterWithHooks returns a client for which [provisioner.afterEach] works.
func clusterWithHooks(t *testing.T) *client.Client {
	api, _ := apitest.Cluster(t)
	api.HTTP.Transport = hookTransport{api.HTTP.Transport}
	return api
}

func (h hookTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	reply, err := h.next.RoundTrip(r)
	hook, hooked := r.Context().Value(hookKey{}).(func(action string))
	if err != nil || !hooked {
		return reply, err
	}

	hook(r.URL.Query().Get("Action"))
	if err := r.Context().Err(); err != nil {
		reply.Body.Close()
		return nil, err
	}
	return reply, nil
}

// afterEach returns a provisioner that calls hook after each request of the driver. If hook returns true, the driver
// misses that reply and sends no further request. It has no state of its own, so that has the effect of a kill.
func (p provisioner) afterEach(hook func(action string) (kill bool)) provisioner {
	ctx, cancel := context.WithCancel(p.ctx)
	p.Cleanup(cancel)
	p.ctx = context.WithValue(ctx, hookKey{}, func(action string) {
		if hook(action) {
			cancel()
		}
	})
	return p
}

// killAfter makes a call, and kills the driver after a number of requests. It reports whether the call got that far.
func (p provisioner) killAfter(requests int, call func(provisioner) error) (killed bool) {
	p.Helper()
	err := call(p.afterEach(func(string) bool {
		requests--
		return requests == 0
	}))

	if killed = requests <= 0; !killed {
		p.must(err)
	}
	return killed
}

func TestKilledCreation(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api := clusterWithHooks(t)
	for _, from := range []string{"nothing", "image", "snapshot", "volume", "deleted-snapshot", "deleted-volume"} {
		for _, lazy := range []bool{false, true} {
			name := fmt.Sprintf("from-%s-lazy-%t", from, lazy)
			t.Run(name, func(t *testing.T) {
				requests := 1
				for killCreation(newProvisioner(t, api, fmt.Sprint(name, requests)), from, lazy, requests) {
					requests++
				}
				t.Logf("killed the driver after each of %d requests", requests-1)
			})
		}
	}
}

// killCreation kills one creation after some requests, and checks that its repeat completes the same volume.
func killCreation(p provisioner, from string, lazy bool, requests int) (killed bool) {
	p.must(p.create("db", 1, ""))
	p.write("db", "first")
	p.must(p.takeSnapshot("db", "s"))

	p = p.with("lazy", strconv.FormatBool(lazy)).with("iops", "5000").with(kubernetesPrefix+"pvc/namespace", "shop").with(kubernetesPrefix+"pvc/name", "db")
	source, text, flattened := "", "first", !lazy
	switch from {
	case "nothing":
		text, flattened = "\x00", true
	case "image":
		p, flattened = p.with("image", p.id("db")), false
	case "snapshot", "deleted-snapshot":
		source = "db@s"
	default:
		source = "db"
	}
	create := func(p provisioner) error { return p.create("claim", 2, source) }

	killed = p.killAfter(requests, create)
	first, err := p.file(p.Context(), p.id("claim"))
	exists := err == nil
	if from == "deleted-snapshot" || from == "deleted-volume" {
		p.must(p.delete("db@s"), p.delete("db"))
		if !exists {
			p.want(codes.NotFound, create(p))
			return killed
		}
	}
	p.must(create(p))

	if flattened {
		p.waitFlattened("claim")
	}
	got := p.info("claim")
	if exists && got.ID != first.ID {
		p.Errorf("after %d requests, the repeat has replaced the volume", requests)
	}
	configured := got.Limit != nil && got.PersistentVolume != nil && got.Label == "shop/db"
	if !configured || got.FileLength != 2*gib || flattened != (got.Status == client.FileDone) {
		p.Errorf("after %d requests, the repeat has left %+v", requests, got)
	}
	p.wantText("claim", text)
	return killed
}

func TestKilledDeletion(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api := clusterWithHooks(t)
	deletions := map[string]func(provisioner) error{
		"snapshot": func(p provisioner) error { return p.delete("db@s") },
		"group":    func(p provisioner) error { return p.deleteGroup("g", "db", "log") },
		"volume":   func(p provisioner) error { return p.delete("db") },
	}
	for name, deletion := range deletions {
		for requests, killed := 1, true; killed; requests++ {
			p := newProvisioner(t, api, fmt.Sprint(name, requests)).lazy()
			p.must(p.create("db", 1, ""), p.create("log", 1, ""))
			p.write("db", "first")
			p.must(p.takeSnapshot("db", "s"), p.takeGroup("g", "db", "log"))
			p.must(p.create("a", 1, "db"), p.create("b", 1, "db@s"), p.create("c", 1, "db@csi-group-g"))

			killed = p.killAfter(requests, deletion)
			for _, repeat := range deletions {
				p.must(repeat(p))
			}

			p.wantListed("log", "a", "b", "c")
			for _, clone := range []string{"a", "b", "c"} {
				p.wantText(clone, "first")
			}
		}
	}
}

// The quota can end between the driver's check and its Extend.
func TestOnlyTheCreatorDeletesAClone(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api := clusterWithHooks(t)
	p := newProvisioner(t, api, "k8s").lazy()
	p.must(p.create("db", 1, ""), p.takeSnapshot("db", "s"))
	setQuota := func(size uint64) { p.must(api.SetQuota(t.Context(), client.SetQuotaRequest{For: p.user, Size: size})) }
	overQuota := func(killAfter string) provisioner {
		setQuota(100)
		return p.afterEach(func(action string) bool {
			if action == "Clone" {
				setQuota(2)
			}
			return action == killAfter
		})
	}

	p.want(codes.ResourceExhausted, overQuota("").create("claim", 5, "db@s"))
	p.wantListed("db", "db@s")
	if deleted := p.files(client.RecycleBin); len(deleted) > 0 {
		t.Errorf("the refused clone is in the recycle bin, where it keeps its source: %+v", deleted)
	}

	// The provisioner must retry for as long as the clone may exist.
	p.want(codes.Unavailable, overQuota("DeleteFile").create("claim", 5, "db@s"))
	p.want(codes.Unavailable, overQuota("Clone").create("claim", 5, "db@s"))
	p.wantRefusal(codes.ResourceExhausted, "an earlier call has created "+p.id("claim"), p.create("claim", 5, "db@s"))
	p.wantListed("db", "db@s", "claim")

	// Another driver binds the claim after this one has looked for its volume.
	setQuota(100)
	bound := false
	overtaken := p.afterEach(func(action string) bool {
		if action == "GetQuota" && !bound {
			p.want(codes.OK, newProvisioner(t, api, p.user).lazy().create("raced", 1, "db@s"))
			p.write("raced", "bound")
			bound = true
		}
		if action == "Clone" {
			setQuota(2)
		}
		return false
	})
	p.want(codes.ResourceExhausted, overtaken.create("raced", 5, "db@s"))
	p.wantText("raced", "bound")
}
