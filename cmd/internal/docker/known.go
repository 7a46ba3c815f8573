package docker

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/durable"
)

// The plugin protocol cannot express "unknown". Docker takes any error from Get
// to mean that the volume is gone: it drops its record and gives the next
// container an empty local volume of that name. The plugin therefore stores the
// names of the volumes on this machine, and replies from that list when the
// cluster is unreachable or rejects the plugin's credentials. Mount then fails
// with the real error.
//
// It cannot claim all names instead, because Docker asks every plugin before it
// creates a local volume.

const (
	// knownTimeout bounds a request to the cluster for which the stored list is a
	// fallback. Podman waits 5 s for a reply.
	knownTimeout = 3 * time.Second
	// unknownTimeout bounds the lookup of any other name. It outlasts a leader
	// failover, but delays the creation of local volumes during an outage.
	unknownTimeout = 15 * time.Second
)

// errNoList means that neither the cluster nor a stored list can show whether a
// volume exists. ServeHTTP closes the connection without a reply, which is the
// only failure after which Docker keeps its record of the volume.
var errNoList = errors.New("the cluster's volumes have not been listed yet")

// knownVolumes caches the list of volume names that is stored in the state directory.
type knownVolumes struct {
	mu     sync.Mutex
	loaded bool
	names  []string // sorted and never modified in place; nil until the first listing
	dirty  bool     // names differs from the file
}

// knownFile has no .json suffix, which would make it the mounts file of a volume.
func (p *Plugin) knownFile() string { return filepath.Join(p.State, "volumes") }

// knownNames returns the sorted names of the known volumes, or nil if there is no list.
func (p *Plugin) knownNames() []string {
	p.known.mu.Lock()
	defer p.known.mu.Unlock()
	p.loadKnown()
	return p.known.names
}

// loadKnown reads the stored list once. p.known.mu must be held.
func (p *Plugin) loadKnown() {
	if p.known.loaded {
		return
	}
	p.known.loaded = true
	text, err := os.ReadFile(p.knownFile())
	if err == nil {
		err = json.Unmarshal(text, &p.known.names)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		p.known.names = nil
		p.Log.Warn("cannot read the list of volumes; rebuilding it", "file", p.knownFile(), "err", err)
	}
}

// updateKnown replaces the list with the result of change, which receives a
// copy. If the file cannot be written, the next update tries again.
func (p *Plugin) updateKnown(change func(names []string) []string) {
	k := &p.known
	k.mu.Lock()
	defer k.mu.Unlock()
	p.loadKnown()
	names := change(append([]string{}, k.names...))
	slices.Sort(names)
	names = slices.Compact(names)
	if k.names != nil && !k.dirty && slices.Equal(names, k.names) {
		return
	}
	k.names = names
	text, err := json.Marshal(names)
	if err == nil {
		err = durable.WriteFile(p.knownFile(), text)
	}
	k.dirty = err != nil
	if k.dirty {
		p.Log.Warn("cannot store the list of volumes", "err", err)
	}
}

// setKnown records whether a volume exists.
func (p *Plugin) setKnown(name string, exists bool) {
	switch _, known := slices.BinarySearch(p.knownNames(), name); {
	case exists && !known:
		p.updateKnown(func(names []string) []string { return append(names, name) })
	case known && !exists:
		p.updateKnown(func(names []string) []string {
			return slices.DeleteFunc(names, func(n string) bool { return n == name })
		})
	}
}

// refreshKnown lists the cluster's volumes and updates the stored list.
func (p *Plugin) refreshKnown(ctx context.Context) ([]client.FileInfo, error) {
	var files []client.FileInfo
	listed := make(map[string]bool)
	for f, err := range client.All(func(at client.Page) ([]client.FileInfo, error) {
		ctx, cancel := context.WithTimeout(ctx, knownTimeout)
		defer cancel()
		found, err := p.API.ListFile(ctx, client.ListFileRequest{User: p.User, Dir: p.Dir, Page: at})
		return found.FileInfos, err
	}) {
		if client.Refused(err, client.NotExist) { // the first Create creates the directory
			break
		}
		if err != nil {
			return nil, err
		}
		if name := path.Base(f.File); f.Type != client.Directory && validName.MatchString(name) {
			files, listed[name] = append(files, f), true
		}
	}
	p.updateKnown(func(names []string) []string {
		for name := range listed {
			names = append(names, name)
		}
		return names
	})
	// A listing can miss a volume if others are created or deleted meanwhile, so
	// only a direct lookup removes a name.
	for _, name := range p.knownNames() {
		if listed[name] {
			continue
		}
		if f, err := p.lookup(ctx, name, knownTimeout); err == nil {
			files = append(files, f)
		} else if !errors.Is(err, errNoVolume) {
			return nil, err
		}
	}
	return files, nil
}

// get implements VolumeDriver.Get. The engine calls it before nearly every
// operation, so it sends only one request to the cluster.
func (p *Plugin) get(ctx context.Context, r request) (response, error) {
	if err := checkName(r.Name); err != nil {
		return response{}, err
	}
	names := p.knownNames()
	_, known := slices.BinarySearch(names, r.Name)
	timeout := unknownTimeout
	if known {
		timeout = knownTimeout
	}
	found, err := p.lookup(ctx, r.Name, timeout)
	switch {
	case err == nil:
		v := p.render(found)
		v.Status = status(found)
		return response{Volume: &v}, nil
	case errors.Is(err, errNoVolume):
		return response{}, err
	case known:
		p.Log.Warn("cannot look up the volume; assuming that it still exists", "volume", r.Name, "err", err)
		v := p.local(r.Name)
		v.Status = map[string]any{"volume": p.file(r.Name), "error": err.Error()}
		return response{Volume: &v}, nil
	case names == nil:
		return response{}, errors.Join(errNoList, err)
	}
	return response{}, err
}

// list implements VolumeDriver.List. It also falls back on the stored list,
// because "podman volume reload" drops the volumes of a plugin whose List fails.
func (p *Plugin) list(ctx context.Context, _ request) (response, error) {
	var all response
	files, err := p.refreshKnown(ctx)
	if err == nil {
		for _, f := range files {
			all.Volumes = append(all.Volumes, p.render(f))
		}
		return all, nil
	}
	names := p.knownNames()
	if names == nil {
		return all, err
	}
	p.Log.Warn("cannot list the cluster's volumes; using the stored list", "err", err)
	for _, name := range names {
		all.Volumes = append(all.Volumes, p.local(name))
	}
	return all, nil
}
