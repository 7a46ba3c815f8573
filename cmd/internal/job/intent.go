package job

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/flock"
)

// A job's disk gets its record only after the cluster has granted the claim. If the job is killed in between, no record
// leads the next job to that claim, and an abandoned draft would block all saves until it expires. So the holder first
// writes an intent, and keeps that file locked until the disk is mounted. The next job ends the claim of each unlocked one.

// An intentDir is a directory with one file for each intent.
type intentDir string

// intents is in memory. So an intent needs no fsync, and a copy of this machine cannot end the claims of the original.
// After a reboot, a claim without a record expires.
var intents intentDir = "/run/localsnap/intents"

// An intent identifies a claim that may or may not exist.
type intent struct {
	Servers []string
	User    string
	Volume  string // the job's volume, which the claim reserves if it is a draft
	Name    string // the claim's name, which also determines the path of a private copy
}

func (h *Holder) intentOf(name string) intent {
	return intent{Servers: h.Machine.API.URLs(), User: h.Machine.User, Volume: h.spec.Volume, Name: name}
}

// begin stores an intent, and locks it until end is called. Unless its claim is settled then, the intent stays for
// the next job.
func (dir intentDir) begin(in intent) (end func(settled bool), err error) {
	if err := os.MkdirAll(string(dir), 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(string(dir), in.Name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}

	// Other jobs take an unlocked file with content for abandoned. So it is locked before it is written, and is
	// removed before it is unlocked.
	end = func(settled bool) {
		if settled {
			os.Remove(f.Name())
		}
		f.Close()
	}
	err = flock.Try(f)
	if err == nil {
		err = json.NewEncoder(f).Encode(in)
	}
	if err != nil {
		end(true)
		return nil, err
	}
	return end, nil
}

// endAbandoned ends the claims of the abandoned intents that have the holder's cluster and user.
func (dir intentDir) endAbandoned(ctx context.Context, h *Holder) error {
	entries, err := os.ReadDir(string(dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	for _, entry := range entries {
		// One failure suffices, because each request to an unreachable cluster would delay the job further.
		if err := h.endIfAbandoned(ctx, filepath.Join(string(dir), entry.Name())); err != nil {
			return err
		}
	}
	return nil
}

// endIfAbandoned ends the claim of the intent in a file, and removes the file, unless its holder still runs.
func (h *Holder) endIfAbandoned(ctx context.Context, path string) error {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()

	var in intent
	err = json.NewDecoder(f).Decode(&in)
	isUnwritten := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	if isUnwritten {
		return nil
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}

	isOurs := in.User == h.Machine.User && slices.Equal(in.Servers, h.Machine.API.URLs())
	if !isOurs || !lockAbandoned(f) {
		return nil
	}

	// The claim is a draft of the volume, a private copy, or was never granted.
	if err := h.releaseNamed(ctx, in.Volume, in.Name); err != nil {
		return err
	}
	if err := h.removeCopy(ctx, in.Name); err != nil {
		return err
	}
	return os.Remove(path)
}

// lockAbandoned locks the open file of an intent, and reports whether its holder has died without removing it.
func lockAbandoned(f *os.File) bool {
	if flock.Try(f) != nil {
		return false
	}

	var stat unix.Stat_t
	err := unix.Fstat(int(f.Fd()), &stat)
	return err == nil && stat.Nlink > 0
}

// releaseNamed ends the claim with a name, if it is a reservation of volume.
func (h *Holder) releaseNamed(ctx context.Context, volume, name string) error {
	api, user := h.Machine.API, h.Machine.User
	reservations := client.All(func(page client.Page) ([]client.Reservation, error) {
		reply, err := call(ctx, h, api.GetReservations, client.ReservationsRequest{User: user, File: volume, Page: page})
		return reply.Reservations, err
	})

	for r, err := range reservations {
		switch {
		case client.IsFinalRefusal(err): // the volume is missing, invalid or another user's, so the job has no reservation of it
			return nil
		case err != nil:
			return err
		case r.Device == name:
			return tell(ctx, h, api.DeleteReservation, client.DeleteReservationRequest{User: user, UUID: r.UUID})
		}
	}
	return nil
}

// removeCopy deletes the private copy with a name, if it exists. It may have no reservation yet.
func (h *Holder) removeCopy(ctx context.Context, name string) error {
	api, user, path := h.Machine.API, h.Machine.User, pathOfCopy(name)
	if err := h.releaseNamed(ctx, path, name); err != nil {
		return err
	}

	reply, err := call(ctx, h, api.ListFile, client.ListFileRequest{User: user, File: path})
	if client.Refused(err, client.NotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	isPrivateCopy := len(reply.FileInfos) == 1 && reply.FileInfos[0].Private // a user can make it an ordinary clone
	if !isPrivateCopy {
		return nil
	}
	return tell(ctx, h, api.DeleteFile, client.DeleteFileRequest{User: user, File: path, ID: reply.FileInfos[0].ID, Permanent: true})
}
