package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
)

// A remote disk needs no gateway on its machine. It reaches its data through the metadata servers, with NBD inside a
// WebSocket. Neither the kernel nor qemu-nbd can open a WebSocket, so each such disk has a relay (relay.go). The
// relay's socket is the disk's Gateway, and the drivers use it like that of a real gateway.

// Remote says how a disk reaches its cluster with a token. Its record holds no secret, and its paths are absolute.
type Remote struct {
	Cluster   string // UUID
	Servers   string // URLs or addresses, separated by commas
	User      string
	TokenFile string // empty if the token has come from a variable
	TokenUser string `json:",omitempty"` // the token's user, if an administrator acts as User

	TLS         string `json:",omitempty"` // the directory with the cluster's CA certificate
	SSLCertFile string `json:",omitempty"` // the value of SSL_CERT_FILE
	SSLCertDir  string `json:",omitempty"` // the value of SSL_CERT_DIR

	// Dir is the directory of the disk's record, which only root can read. It is set in a recorded disk.
	Dir string `json:"-"`
	// Credentials, if set in Machine.Remote, stores the disk's own copies of its token and certificates in Dir.
	Credentials interface{ Store(Remote) error } `json:"-"`
}

// TokenCopy returns the path of a recorded disk's own copy of its token.
func (r Remote) TokenCopy() string { return filepath.Join(r.Dir, "token") }

// tokenInUse returns the file from which a recorded disk reads its token.
func (r Remote) tokenInUse() string {
	if _, err := os.Stat(r.TokenFile); err != nil {
		return r.TokenCopy()
	}
	return r.TokenFile
}

// setRemote gives a disk the caller's servers and credentials. It does not write the record.
func (r *record) setRemote(remote Remote) error {
	credentials := remote.Credentials
	remote.Dir, remote.Credentials = r.dir.Name(), nil
	if credentials != nil {
		if err := credentials.Store(remote); err != nil {
			return fmt.Errorf("store the credentials of %s: %w", r.disk.Volume, err)
		}
	}

	r.disk.Remote = &remote
	return nil
}

// statTimeout limits a question to a gateway that may not be working.
const statTimeout = 3 * time.Second

// statAt returns nil if a gateway would serve the disk. It does not disturb the disk's connection.
func (d Disk) statAt(ctx context.Context, gateway string) error {
	ctx, cancel := context.WithTimeout(ctx, statTimeout)
	defer cancel()
	_, err := nbd.Client{Address: gateway}.Stat(ctx, d.export())
	return err
}

// Rejected reports whether the gateway no longer knows the disk's reservation. An idle Fuse disk shows no other
// sign of that, because qemu-nbd reconnects only for a request.
func (d Disk) Rejected(ctx context.Context) bool {
	return errors.Is(d.statAt(ctx, d.Gateway), nbd.ErrUnknownExport)
}

// openRoute records whether a reserved disk without a device uses the machine's gateway or the metadata servers, and
// starts the process that the disk needs for that. It returns the address of an NBD server for the disk.
// A remote disk stays remote, because the cluster refuses its connections without a number.
func (m *Machine) openRoute(ctx context.Context, r *record) (server string, err error) {
	if m.Remote != nil && !m.gatewayServes(ctx, r.disk) {
		if err := r.setRemote(*m.Remote); err != nil {
			return "", err
		}
	}

	r.disk.Gateway = ""
	if r.disk.Remote == nil {
		r.disk.Gateway = m.Gateway
	}
	if r.disk.writesLocally() {
		return m.startOverlay(ctx, r)
	}
	if r.disk.Remote == nil {
		return r.disk.Gateway, nil
	}

	r.disk.Gateway = r.disk.relayID().Socket()
	if err := r.write(); err != nil {
		return "", err
	}
	if err := r.disk.stopRelay(ctx); err != nil { // that of an earlier reservation may be about to exit
		return "", err
	}
	return r.disk.Gateway, m.ensureRelay(ctx, r.disk)
}

// gatewayServes reports whether the machine has a gateway that the disk can use.
func (m *Machine) gatewayServes(ctx context.Context, d Disk) bool {
	if d.Remote != nil || m.Gateway == "" {
		return false
	}

	err := d.statAt(ctx, m.Gateway)
	if err != nil {
		m.log().Info("the gateway does not serve this volume, so the disk uses the metadata servers", "err", err)
	}
	return err == nil
}

// ExplainOpenError takes the error of opening a reservation, and returns a clearer one if the machine's gateway does not
// know that reservation, although the metadata servers do. A second trial cluster finds the first one's gateway, for example.
func (m *Machine) ExplainOpenError(ctx context.Context, reservation string, err error) error {
	isOutage := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, nbd.ErrShutdown) // further requests would only wait
	if err == nil || isOutage || reservation == "" || m.Remote != nil {
		return err
	}

	d := Disk{Reservation: reservation, Gateway: m.Gateway}
	if !d.Rejected(ctx) {
		return err
	}
	if _, ended := m.reservation(ctx, d); ended != nil {
		return err
	}
	return fmt.Errorf("the gateway at %s belongs to another cluster than the metadata servers: name one of theirs with --gateway", m.Gateway)
}

// updateRemote gives a remote disk the caller's servers and token file. Its relay then restarts with those.
func (m *Machine) updateRemote(r *record) error {
	if r.disk.Remote == nil || m.Remote == nil {
		return nil
	}
	if err := r.setRemote(*m.Remote); err != nil {
		return err
	}
	return r.write()
}

// checkCluster returns an error unless m.API leads to the cluster of a remote disk. Another cluster does not know
// the disk's reservation, which must not be mistaken for a takeover.
func (m *Machine) checkCluster(ctx context.Context, d Disk) error {
	if d.Remote == nil {
		return nil
	}

	who, err := call(ctx, m, m.API.GetCaller, client.CallerRequest{})
	if err == nil && who.Cluster != d.Remote.Cluster {
		return fmt.Errorf("%s is attached from another cluster, at %s: detach it first", d.Volume, d.Remote.Servers)
	}
	return err
}

// checkAdmitted returns an error if the cluster refuses the token of a remote disk. A flush would then block.
func (d Disk) checkAdmitted(ctx context.Context) error {
	if d.Remote == nil {
		return nil
	}

	err := d.statAt(ctx, d.Gateway)
	if err == nil || errors.Is(err, nbd.ErrShutdown) {
		return nil
	}
	return fmt.Errorf("cannot flush %s: %w; put a valid token into %s", d.Volume, err, d.Remote.tokenInUse())
}
