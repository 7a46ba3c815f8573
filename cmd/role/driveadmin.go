package role

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
)

// serveDrives adds the routes of the drive commands to the node's admin socket.
func (n *Node) serveDrives(mux *http.ServeMux) {
	const maxRequest = 16 << 10
	mux.HandleFunc(drives.RouteStatus, func(w http.ResponseWriter, request *http.Request) {
		if err := n.drives.unreadable(); err != nil { // a command must not take the drives for unused devices
			http.Error(w, err.Error(), http.StatusConflict)
			return
		}
		serveJSON(n.driveStatus)(w, request)
	})
	for route, change := range map[string]func(context.Context, drives.Record) error{
		drives.RouteAdd:    func(_ context.Context, r drives.Record) error { return n.addDrive(r) },
		drives.RouteForget: func(_ context.Context, r drives.Record) error { return n.forgetDrive(r.Number, r.Store) },

		drives.RouteMoveJournal:  n.moveJournal,
		drives.RouteLoseJournal:  n.loseJournal,
		drives.RouteEraseJournal: n.eraseJournal,
	} {
		mux.HandleFunc(route, func(w http.ResponseWriter, request *http.Request) {
			var r drives.Record
			err := json.NewDecoder(http.MaxBytesReader(w, request.Body, maxRequest)).Decode(&r)
			if err == nil {
				err = change(request.Context(), r)
			}
			if err != nil {
				http.Error(w, err.Error(), http.StatusConflict)
				return
			}
			serveJSON(n.driveStatus)(w, request)
		})
	}
}

func (n *Node) driveStatus() drives.Status {
	s := &n.drives
	status := drives.Status{Node: n.name(), CanAdd: n.NewChunkserver != nil, JournalDevices: true}
	s.mu.Lock()
	defer s.mu.Unlock()
	status.Table = s.table
	for dir, d := range s.running {
		status.Running = append(status.Running, drives.Running{Drive: d.report(*s.table.At(dir)), Joined: d.current().Joined})
	}
	return status
}

// addDrive records a drive that a command has prepared, and starts its chunkserver. See [drives.Table.Add].
func (n *Node) addDrive(given drives.Record) error {
	if n.NewChunkserver == nil {
		return errors.New("this node does not have the role chunkserver")
	}
	if !filepath.IsAbs(given.Dir) || filepath.Clean(given.Dir) != given.Dir {
		return fmt.Errorf("the directory %q is not a clean absolute path", given.Dir)
	}
	s := &n.drives
	if err := s.unreadable(); err != nil {
		return err
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	if s.ctx.Err() != nil {
		return errors.New("the node is stopping: repeat the command when it runs")
	}
	if s.lookup(given.Dir) != nil {
		return nil
	}
	table := s.records().Clone()
	var moved *drive
	if r := table.Holding(given.Store); r != nil {
		moved = s.lookup(r.Dir)
	}
	if moved != nil && moved.current().State == inventory.Serving {
		return fmt.Errorf("%s has a copy of the store in %s, which is in use", given.Dir, moved.dir)
	}
	r, err := table.Add(given)
	if err != nil {
		return err
	}
	r.Port = 0
	if err := n.assignPort(table, r); err != nil {
		return err
	}
	template := n.addedChunkserver(*r)
	if err := template.Validate(); err != nil {
		return err
	}
	if err := s.commit(table, moved); err != nil {
		return err
	}
	s.start(s.insert(r.Dir, template))
	n.log.Info("added a drive", "drive", r.Number, "dir", r.Dir)
	return nil
}
