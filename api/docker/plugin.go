// Package docker gives a Docker engine volumes of localsnap: it is a volume plugin, which the
// engine finds by a socket and asks over HTTP.
//
// An engine's volume is the volume of that name in one directory of the cluster. So all
// engines that use the same directory see the same volumes, and a container can have its
// volume back on another machine.
//
// # Invariants
//
//   - A volume has the name by which the engine knows it only when its file system is whole.
//     Until then it is called by that name after a dot, which no engine's volume can be.
//   - A volume stays mounted as long as the engine has it mounted for some container, or
//     something on this machine uses it (mounts.go).
package docker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/disk"
	"github.com/localsnap/localsnap/cluster/keyed"
)

// Plugin serves the volumes of one directory of the cluster to the engine of this machine.
type Plugin struct {
	API   *client.Client
	User  string // whose volumes they are
	Dir   string // of the cluster, where they are
	Disks disk.Disks
	Fuse  bool   // see disk.Wish
	State string // directory of this machine where volumes are mounted, and that is written down
	Log   *slog.Logger

	changing keyed.Locks[string] // volumes
	known    knownVolumes
}

// machine is the part of disk.Machine that disk.Disks lacks. A fake may omit it.
type machine interface {
	Check(ctx context.Context, name string) error
	Frozen(ctx context.Context, volume string, do func() error) error
}

var _ machine = (*disk.Machine)(nil)

// request is what the engine sends; which fields depends on the path.
type request struct {
	Name string
	ID   string // of a container's mount
	Opts map[string]string
}

// response is what the engine gets. Err is empty if all went well.
type response struct {
	Implements   []string      `json:",omitempty"`
	Capabilities *capabilities `json:",omitempty"`
	Mountpoint   string        `json:",omitempty"`
	Volume       *volume       `json:",omitempty"`
	Volumes      []volume      `json:",omitempty"`
	Err          string
}

type capabilities struct{ Scope string }

// volume is a volume as the engine knows it.
type volume struct {
	Name       string
	Mountpoint string         `json:",omitempty"`
	CreatedAt  string         `json:",omitempty"`
	Status     map[string]any `json:",omitempty"`
}

// methods are what the engine asks for.
var methods = map[string]func(*Plugin, context.Context, request) (response, error){
	"/Plugin.Activate": func(*Plugin, context.Context, request) (response, error) {
		return response{Implements: []string{"VolumeDriver"}}, nil
	},
	"/VolumeDriver.Capabilities": func(*Plugin, context.Context, request) (response, error) {
		return response{Capabilities: &capabilities{Scope: "global"}}, nil // all engines see the same volumes
	},
	"/VolumeDriver.Create":  (*Plugin).create,
	"/VolumeDriver.Remove":  (*Plugin).remove,
	"/VolumeDriver.Get":     (*Plugin).get,
	"/VolumeDriver.List":    (*Plugin).list,
	"/VolumeDriver.Path":    (*Plugin).path,
	"/VolumeDriver.Mount":   (*Plugin).mount,
	"/VolumeDriver.Unmount": (*Plugin).unmount,
}

const (
	// maxRequest bounds what is read of a request.
	maxRequest = 1 << 20
	// answerTime bounds how long a request takes. The engine itself waits for two minutes.
	answerTime = 100 * time.Second
)

// Serve answers the engine until ctx ends, and lets go of volumes that nobody uses any more.
func (p *Plugin) Serve(ctx context.Context, engine net.Listener) error {
	server := http.Server{Handler: p, ReadHeaderTimeout: answerTime}
	var tidying sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	defer tidying.Wait()
	defer cancel()
	tidying.Go(func() { p.tidy(ctx) })
	stop := context.AfterFunc(ctx, func() {
		// What has begun is carried out: its container would not start otherwise.
		ending, cancel := context.WithTimeout(context.Background(), answerTime)
		defer cancel()
		server.Shutdown(ending)
	})
	err := server.Serve(engine)
	if !stop() { // the listener is closed, and requests may still be answered
		server.Shutdown(context.Background())
	}
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// ServeHTTP implements http.Handler.
func (p *Plugin) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	method, ok := methods[r.URL.Path]
	if !ok {
		http.NotFound(w, r)
		return
	}
	// The engine hangs up when its user does. A mount that is broken off would be done again
	// from the beginning, so it goes on.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), answerTime)
	defer cancel()
	var asked request
	err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequest)).Decode(&asked)
	if r.ContentLength == 0 { // some methods need nothing
		err = nil
	}
	var answer response
	if err == nil {
		answer, err = method(p, ctx, asked)
	}
	w.Header().Set("Content-Type", "application/vnd.docker.plugins.v1.2+json")
	if err != nil {
		level := slog.LevelWarn
		if r.URL.Path == "/VolumeDriver.Get" && errors.Is(err, errNoVolume) {
			level = slog.LevelDebug // the engine calls Get before every Create
		}
		p.Log.Log(ctx, level, "request failed", "method", r.URL.Path, "volume", asked.Name, "err", err)
		if errors.Is(err, errNoList) {
			panic(http.ErrAbortHandler)
		}
		answer = response{Err: err.Error()}
		w.WriteHeader(http.StatusInternalServerError) // Podman ignores Err in a 200 reply
	}
	if err := json.NewEncoder(w).Encode(answer); err != nil {
		p.Log.Debug("the engine did not wait", "method", r.URL.Path, "err", err)
	}
}

// mountpoint is where a volume is mounted on this machine, when it is.
func (p *Plugin) mountpoint(name string) string { return filepath.Join(p.State, "mounts", name) }

// change has a volume changed by one request at a time, which calls unlock at its end.
func (p *Plugin) change(ctx context.Context, name string) (unlock func(), err error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	return p.changing.Lock(ctx, name)
}

// checkName refuses what no engine calls a volume, and what would lead elsewhere.
func checkName(name string) error {
	if !named.MatchString(name) {
		return fmt.Errorf("%q is no name of a volume: letters, digits, and after the first one also _ . -", name)
	}
	return nil
}
