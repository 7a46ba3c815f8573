// Package docker is a volume plugin for Docker and Podman. The container engine
// calls it over HTTP on a Unix socket.
//
// Each engine volume is the volume of the same name in one cluster directory.
// Engines that share the directory see the same volumes, so a container can move
// to another machine with its data.
//
// # Invariants
//
//   - A volume gets its final name only when its file system is complete. Until
//     then it is a draft, whose name starts with a dot and is invalid for the engine.
//   - A volume stays mounted while the engine has it mounted for a container, or
//     while a process on this machine uses it (mounts.go).
//   - A volume that the engine has seen is reported as missing only after the
//     cluster has confirmed that (known.go).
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
	"github.com/localsnap/localsnap/cluster/keyed"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// Plugin serves the volumes in one cluster directory to this machine's engine.
type Plugin struct {
	API   *client.Client
	User  string // owner of the volumes
	Dir   string // cluster directory of the volumes
	Disks disk.Disks
	Fuse  bool   // see disk.Wish
	Keys  string // as in disk.Machine
	State string // local directory for mount points and state files
	Log   *slog.Logger

	changing keyed.Locks[string] // serializes changes by volume name
	known    knownVolumes
}

// request is the union of the request bodies of all methods.
type request struct {
	Name string
	ID   string // identifies one container's mount
	Opts map[string]string
}

// response is the union of the response bodies. Err is empty on success.
type response struct {
	Implements   []string      `json:",omitempty"`
	Capabilities *capabilities `json:",omitempty"`
	Mountpoint   string        `json:",omitempty"`
	Volume       *volume       `json:",omitempty"`
	Volumes      []volume      `json:",omitempty"`
	Err          string
}

type capabilities struct{ Scope string }

// volume describes a volume in the plugin protocol.
type volume struct {
	Name       string
	Mountpoint string         `json:",omitempty"`
	CreatedAt  string         `json:",omitempty"`
	Status     map[string]any `json:",omitempty"`
}

// methods maps URL paths to their handlers.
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
	// maxRequest is the size limit of a request body in bytes.
	maxRequest = 1 << 20
	// requestTimeout bounds one request. Docker waits two minutes for Create and Mount.
	requestTimeout = 100 * time.Second
)

// Serve serves the engine until ctx is done. It also detaches unused volumes in
// the background.
func (p *Plugin) Serve(ctx context.Context, engine net.Listener) error {
	server := http.Server{Handler: p, ReadHeaderTimeout: requestTimeout}
	var tidying sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	defer tidying.Wait()
	defer cancel()
	tidying.Go(func() { p.cleanUp(ctx) })
	stop := context.AfterFunc(ctx, func() {
		// Finish the in-flight requests, whose containers would otherwise fail to start.
		ending, cancel := context.WithTimeout(context.Background(), requestTimeout)
		defer cancel()
		server.Shutdown(ending)
	})
	err := server.Serve(engine)
	if !stop() { // Serve returns as soon as Shutdown begins; wait for the requests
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
	// The engine disconnects when its own client does. Finish the request anyway,
	// because an interrupted mount would have to start over.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), requestTimeout)
	defer cancel()
	var req request
	err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequest)).Decode(&req)
	if r.ContentLength == 0 { // some methods have no body
		err = nil
	}
	var resp response
	if err == nil {
		resp, err = method(p, ctx, req)
	}
	w.Header().Set("Content-Type", "application/vnd.docker.plugins.v1.2+json")
	if err != nil {
		level := slog.LevelWarn
		if r.URL.Path == "/VolumeDriver.Get" && errors.Is(err, errNoVolume) {
			level = slog.LevelDebug // the engine calls Get before every Create
		}
		p.Log.Log(ctx, level, "request failed", "method", r.URL.Path, "volume", req.Name, "err", err)
		if errors.Is(err, errNoList) {
			panic(http.ErrAbortHandler)
		}
		resp = response{Err: err.Error()}
		w.WriteHeader(http.StatusInternalServerError) // Podman ignores Err in a 200 reply
	}
	if err := json.NewEncoder(w).Encode(resp); err != nil {
		p.Log.Debug("cannot send the reply", "method", r.URL.Path, "err", err)
	}
}

// mountpoint returns the directory at which the plugin mounts a volume.
func (p *Plugin) mountpoint(name string) string { return filepath.Join(p.State, "mounts", name) }

// lock validates a volume name and locks it. The caller must call unlock.
func (p *Plugin) lock(ctx context.Context, name string) (unlock func(), err error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	return p.changing.Lock(ctx, name)
}

// checkName rejects names that Docker does not allow, including all that could
// escape the plugin's directories.
func checkName(name string) error {
	if !validName.MatchString(name) {
		return fmt.Errorf(`invalid volume name %q: use letters, digits, "_", "." and "-", and start with a letter or digit`, name)
	}
	return nil
}
