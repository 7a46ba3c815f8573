// Package setup makes this machine a node, adds its drives, and restores its metadata server. It checks the machine
// before it changes anything, and each change can be repeated after an interruption.
package setup

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/node/drivesetup"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/internal/quote"
)

// Unit is the systemd unit that runs localsnap node.
const Unit = "localsnap-node"

// Dirs locates a machine's node.
type Dirs struct{ ConfigDir, DataDir string }

// Installed returns the directories of this machine's node.
func Installed() Dirs {
	return Dirs{
		ConfigDir: cmp.Or(os.Getenv("LOCALSNAP_CONFIG_DIR"), "/etc/localsnap"),
		DataDir:   cmp.Or(os.Getenv("LOCALSNAP_DATA_DIR"), "/var/lib/localsnap"),
	}
}

// DriveSetup returns the directories as absolute paths.
func (s Dirs) DriveSetup() (drivesetup.Machine, error) {
	config, errConfig := filepath.Abs(s.ConfigDir)
	data, errData := filepath.Abs(s.DataDir)
	return drivesetup.Machine{ConfigDir: config, DataDir: data}, cmp.Or(errConfig, errData)
}

func (s Dirs) tlsDir() string { return filepath.Join(s.ConfigDir, "tls") }

func (s Dirs) configFile() string { return filepath.Join(s.ConfigDir, "node.conf") }

// ServerSocket returns the path of the admin socket of this machine's metadata server.
func (s Dirs) ServerSocket() string {
	return filepath.Join(s.DataDir, "server", role.AdminSocket)
}

// UserDir holds the certificate with which a machine without a metadata server uses the API.
func (s Dirs) UserDir() string { return filepath.Join(s.ConfigDir, "user") }

// currentName returns the name in this machine's certificate, or "" if it has none.
func (s Dirs) currentName() string {
	id, err := identity.Open(s.tlsDir(), slog.New(slog.DiscardHandler))
	if err != nil || id.Certificate() == nil {
		return ""
	}
	return identity.HolderOf(id.Certificate()).Name
}

// Machine is this machine, with the choices of the operator that all changes share.
type Machine struct {
	Dirs
	Leader   Leader
	Timeout  time.Duration // for the leader, and then for the roles that were started
	Out, Err io.Writer     // for progress and for warnings

	// Wipe allows erasing a drive, if ConfirmErase returns nil. Its argument cluster is the UUID of this
	// node's cluster, if the node has one.
	Wipe         bool
	ConfirmErase func(ctx context.Context, p *drivesetup.Plan, cluster string) error
}

// Leader is the cluster's leader, as this machine's running node reaches it.
type Leader interface {
	Nodes(context.Context) (client.NodesReply, error)
	// CheckErase returns an error unless the cluster can do without a store.
	CheckErase(ctx context.Context, store string) error
	// CheckAdopt returns an error if the drive of a store was removed.
	CheckAdopt(ctx context.Context, store string) error
	// CheckJournal returns an error unless the journal of a store may move to a journal device.
	CheckJournal(context.Context, client.CheckJournalRequest) error
}

// note prints a remark that does not change the command's result.
func (m Machine) note(format string, args ...any) {
	fmt.Fprintln(m.Err, "note:", quote.Text(fmt.Sprintf(format, args...)))
}

func (m Machine) say(format string, args ...any) error {
	_, err := fmt.Fprintln(m.Out, quote.Text(fmt.Sprintf(format, args...)))
	return err
}
