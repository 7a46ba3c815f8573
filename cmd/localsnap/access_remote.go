package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/internal/login/disklogin"
	"github.com/localsnap/localsnap/cmd/internal/login/transport"
	"github.com/localsnap/localsnap/internal/program"
)

// With a data token, attach, volume import and volume export need no gateway: the metadata servers serve the data.

var errNoDataToken = errors.New("this machine has no gateway, and your token may not open data: ask an administrator for one from localsnap token create --data")

// remoteAccess returns how the command can reach data through the servers, or nil if it has to use a gateway.
func (a *access) remoteAccess(ctx context.Context, gateway gatewayAddress) (*disk.Remote, error) {
	usesToken := a.hasToken() && a.Socket == ""
	if !usesToken || a.hasGateway {
		return nil, nil
	}

	who, err := get(ctx, a, a.api.GetCaller, client.CallerRequest{})
	if err != nil {
		return nil, err
	}
	if refusal := a.checkOpensData(who); refusal != nil {
		usesDev := !who.Data && listens(devGateway)
		if gateway.configured() == "" && !usesDev {
			return nil, commandError{a.command, refusal}
		}
		return nil, nil
	}

	remote := a.describeRemote(who)
	given := disklogin.Given{Token: a.api.Token}
	if a.https {
		given.Proxy = transport.ProxyFromEnvironment()
	}
	remote.Credentials = given
	return &remote, nil
}

// checkOpensData returns an error if the servers would refuse the data of a.User to who, the caller of a's token.
func (a *access) checkOpensData(who client.CallerReply) error {
	actsForTenant := who.ForUsers != "" && a.User != who.User
	switch {
	case actsForTenant:
		return fmt.Errorf("a manager's token opens no tenant's data, so this needs a token of %s: create one with localsnap token create %s --data, and pass it with --token-file",
			a.User, argument(a.User))
	case !who.Data:
		return errNoDataToken
	}
	return nil
}

// describeRemote returns the servers of a, and the origins of its credentials. who is the caller of a's token.
func (a *access) describeRemote(who client.CallerReply) disk.Remote {
	if a.diskLogin != nil {
		return a.diskLogin.Remote
	}

	authorities := a.authorities()
	certDirs := filepath.SplitList(authorities.Dirs)
	for i, dir := range certDirs {
		certDirs[i] = absolutePath(dir)
	}

	remote := disk.Remote{
		Cluster: who.Cluster, Servers: strings.Join(a.endpoints(), ","), User: a.User,
		TokenFile: absolutePath(a.TokenFile), TLS: absolutePath(a.TLS),
		SSLCertFile: absolutePath(authorities.File), SSLCertDir: strings.Join(certDirs, ":"),
	}
	if who.User != a.User {
		remote.TokenUser = who.User
	}
	return remote
}

// configured returns the given gateway, or else the socket of the installed one, or else "". It omits the port of
// localsnap dev, on which any user of the machine could listen.
func (g gatewayAddress) configured() string {
	if address := g.address(); g != "" || address != devGateway {
		return address
	}
	return ""
}

func listens(address string) bool {
	conn, err := net.DialTimeout("tcp", address, dialTimeout)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// absolutePath returns a path that a process in another directory can use. An empty path stays empty.
func absolutePath(path string) string {
	if path == "" {
		return ""
	}
	absolute, _ := filepath.Abs(path) // without a working directory, opening the path fails later
	return cmp.Or(absolute, path)
}

// useRemote directs a to the cluster of a remote disk.
func (a *access) useRemote(r disk.Remote) error {
	a.Endpoints = nil
	for text := range strings.SplitSeq(r.Servers, ",") {
		var e login.Endpoint
		if err := e.UnmarshalText([]byte(text)); err != nil {
			return err
		}
		a.Endpoints = append(a.Endpoints, e)
	}

	own := disklogin.Open(r)
	a.User, a.credentials = r.User, credentials{TLS: own.CertificateDir(), diskLogin: own}
	a.diskProxy = recordedProxy(r)
	a.noServer, a.hasGateway, a.joined = nil, false, nil

	_, err := a.connect()
	return err
}

// remoteDisk returns the remote disk that was attached by a path, if there is one.
func (s diskState) remoteDisk(volume string) (d disk.Disk, found bool) {
	d, err := (&disk.Machine{Dir: s.State}).Disk(disk.NameOf(volume))
	return d, err == nil && d.Remote != nil
}

// reaches reports whether a's servers belong to a cluster, and accept a's credentials.
func (a *access) reaches(ctx context.Context, cluster string) bool {
	who, err := get(ctx, a, a.api.GetCaller, client.CallerRequest{})
	return err == nil && who.Cluster == cluster
}

// attachingMachine returns the machine on which attach runs, with the routes that its disk may take.
func (c *attachCmd) attachingMachine(ctx context.Context, a *access) (*disk.Machine, error) {
	recorded, found := c.remoteDisk(c.Volume)
	if found {
		c.Fuse = c.Fuse || recorded.Fuse
	}
	if found && a.noServer != nil { // as under sudo, or after a reboot
		if err := a.useRemote(*recorded.Remote); err != nil {
			return nil, err
		}
	}
	if a.noServer != nil {
		return nil, a.noServer
	}

	m, fuse, err := c.routedMachine(ctx, a, c.Fuse)
	c.Fuse = fuse
	return m, err
}

const fuseNote = "note: this kernel has no usable nbd driver, so the disk uses --fuse"

// routedMachine is like machine, but its new disks reach the data through the servers if the token allows that and the
// machine has no gateway. It also reports whether they use FUSE: if that is wanted, or such a machine has no other driver.
func (d disks) routedMachine(ctx context.Context, a *access, wantsFuse bool) (m *disk.Machine, fuse bool, err error) {
	m = d.machine(a)
	remote, err := a.remoteAccess(ctx, d.Gateway)
	if err != nil || remote == nil {
		return m, wantsFuse, err
	}
	if a.TokenFile != "" && !isRegularFile(a.TokenFile) {
		return nil, false, fmt.Errorf("--token-file: %s must be a regular file, because the disk reads it again to reconnect", a.TokenFile)
	}
	m.Remote, m.Gateway = remote, d.Gateway.configured()

	if !wantsFuse && onlyFuseWorks(ctx) {
		fmt.Fprintln(a.err, fuseNote)
		return m, true, nil
	}
	return m, wantsFuse, nil
}

func isRegularFile(path string) bool {
	file, err := os.Stat(path)
	return err == nil && file.Mode().IsRegular()
}

// onlyFuseWorks tries to load the nbd driver, which is otherwise the job of the package's units. It reports whether
// the driver is still missing, while the machine has all that --fuse needs.
func onlyFuseWorks(ctx context.Context) bool {
	works := func(fuse bool) bool { return len(disk.Missing(fuse, "")) == 0 }
	if works(false) || os.Geteuid() != 0 {
		return false
	}

	if modprobe, err := program.Command(ctx, "modprobe", "nbd"); err == nil {
		_ = modprobe.Run() // the next check shows the result
	}
	return !works(false) && works(true)
}
