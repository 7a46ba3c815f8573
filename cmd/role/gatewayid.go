package role

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/internal/durable"
)

// A gateway takes over the volumes of an earlier process with its ID at once, instead of waiting for
// their leases to end. That is safe only if the lock on the directory shows that the earlier process
// has exited: in the same directory, under the same kernel. Anywhere else the directory may be a copy
// whose original still runs, so the gateway gets a new ID. After a reboot, the leases have ended anyway.

// The files in a gateway's directory.
const (
	gatewayFile = "gateway" // the ID
	originFile  = "origin"  // where that is valid
)

// gatewayID returns the gateway ID stored in dir, which must be locked. It creates a new one unless the
// stored one was created in this directory since the machine booted. A new ID is always safe, so the
// gateway starts also if the files are unreadable, or cannot be written.
func gatewayID(dir string, log *slog.Logger) string {
	here, err := originOf(dir)
	text, _ := os.ReadFile(filepath.Join(dir, gatewayFile))
	origin, _ := os.ReadFile(filepath.Join(dir, originFile))
	stored, invalid := uuid.ParseBytes(text)
	if errors.Join(err, invalid) == nil && string(origin) == here {
		return stored.String()
	}
	id := uuid.NewString()
	if err == nil {
		err = storeGatewayID(dir, id, here)
	}
	if err != nil {
		log.Warn("cannot store the gateway's ID; after a crash, its volumes will open only when their leases have ended", "err", err)
	}
	return id
}

func storeGatewayID(dir, id, origin string) error {
	if err := durable.WriteFile(filepath.Join(dir, gatewayFile), []byte(id)); err != nil { // first, so that a copied ID never gets this origin
		return err
	}
	return durable.WriteFile(filepath.Join(dir, originFile), []byte(origin))
}

// originOf returns a text that differs for each directory and each boot of each machine.
func originOf(dir string) (string, error) {
	var stat syscall.Stat_t
	if err := syscall.Stat(dir, &stat); err != nil {
		return "", &fs.PathError{Op: "stat", Path: dir, Err: err}
	}
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil { // /proc is hidden, so every start may be on another machine
		boot = []byte(uuid.NewString())
	}
	return fmt.Sprintf("%s %d %d\n", strings.TrimSpace(string(boot)), stat.Dev, stat.Ino), nil
}
