package main

import (
	"context"
	"crypto/sha256"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/internal/vip"
)

type loginCmd struct {
	printer
	Invitation string `arg:"" optional:"" help:"The line that localsnap token create --invite has printed, or a file that contains it. Default: read it from standard input."`
}

func (*loginCmd) Help() string {
	return `Later commands use the saved login, unless flags or variables select a cluster, or this machine has its own. Root's login to
another cluster therefore fails on a node. The login is stored in ~/.config/localsnap: delete that directory to log out.
To attach, import or export on a machine outside the cluster, your token needs --data. For example:

  localsnap login ann.invitation`
}

// loginTimeout is how long login tries to reach the cluster.
const loginTimeout = 15 * time.Second

func (c *loginCmd) Run(ctx context.Context) error {
	text, err := c.read(ctx)
	if err != nil {
		return err
	}
	invitation, err := client.ParseInvitation(text)
	if err != nil {
		return err
	}
	path, err := client.LoginPath()
	if err != nil {
		return err
	}
	replaced := describeLogin(path)
	who, err := c.accept(ctx, invitation, path)
	if err != nil {
		return err
	}
	if replaced != "" {
		fmt.Fprintf(c.err, "note: this replaces your login to %s; the old token stays valid until it is revoked\n", plain(replaced))
	}
	c.warnIfOverridden()
	return c.say(who, "logged in to %s as %s%s", strings.Join(invitation.Servers, ", "), who.User, restrictions(who))
}

// accept saves the invitation with the authorities that verify its servers: those of the system, or the cluster's CA.
func (c *loginCmd) accept(ctx context.Context, invitation client.Invitation, path string) (client.CallerReply, error) {
	if !invitation.MayBePublic() {
		return c.save(ctx, invitation, path)
	}

	public := invitation
	public.CA = ""
	who, publicErr := c.save(ctx, public, path)
	if !unknownAuthority(publicErr) {
		return who, publicErr
	}

	who, err := c.save(ctx, invitation, path)
	if unknownAuthority(err) {
		return who, publicErr // it names the next step
	}
	return who, err
}

// save stores the invitation as the login at path, if the cluster accepts its token.
func (c *loginCmd) save(ctx context.Context, invitation client.Invitation, path string) (who client.CallerReply, err error) {
	err = login.Save(invitation, path, func(saved login.Saved) (err error) {
		a := &access{Timeout: loginTimeout, err: c.err, command: "login"}
		a.useLogin(saved)
		if _, err := a.connect(); err != nil {
			return err
		}
		if who, err = get(ctx, a, a.api.GetCaller, client.CallerRequest{}); err != nil {
			return err
		}
		return checkLoginIsUsed(ctx, setup.Installed(), a, who.Cluster)
	})
	return who, err
}

// checkLoginIsUsed fails if root logs in to the cluster of invited, but its commands would go to another cluster that
// this machine belongs to. They would change that one with an administrator's rights.
func checkLoginIsUsed(ctx context.Context, here setup.Dirs, invited *access, cluster string) error {
	if os.Geteuid() != 0 {
		return nil
	}

	own := &access{Timeout: ownClusterTimeout, err: io.Discard}
	own.Socket, _, own.noServer = nearest(here.ServerSocket(), nil)
	if own.noServer != nil {
		own.useJoined(here)
	}

	isOther := hasOtherCluster(here, invited.Servers)
	if own.noServer == nil {
		if id := own.clusterID(ctx); id != "" {
			isOther = id != cluster
		}
	}
	if !isOther {
		return nil
	}

	servers := strings.Join(invited.endpoints(), ",")
	return fmt.Errorf("this machine belongs to another cluster, and root's commands would use that one and ignore the login, so nothing was saved. "+
		"To reach %s, log in on another machine, or give each command --servers %s --token-file FILE, with a token from localsnap token create. "+
		"If that cluster has a CA of its own, also give --tls DIR, with its %s", plain(servers), argument(servers), login.CAFile)
}

// ownClusterTimeout is how long login waits for the ID of this machine's cluster.
const ownClusterTimeout = 3 * time.Second

// clusterID returns the ID of the cluster at the selected socket or servers, or "" if that does not reply.
func (a *access) clusterID(ctx context.Context) string {
	if _, err := a.connect(); err != nil {
		return ""
	}
	who, _ := get(ctx, a, a.api.GetCaller, client.CallerRequest{})
	return who.Cluster
}

// describeLogin names the cluster and the token of the saved login, or returns "" if there is none.
func describeLogin(path string) string {
	saved, err := login.Load(path)
	if err != nil {
		return ""
	}
	text := strings.Join(address.Texts(saved.Servers), ", ")
	if token, err := (credentials{TokenFile: saved.TokenFile}).readToken(); err == nil {
		text += fmt.Sprintf(" with token %.8x", sha256.Sum256([]byte(token)))
	}
	return text
}

// encodedText matches a line of an invitation, or a part of one.
var encodedText = regexp.MustCompile(`[\w-]{40,}`)

// invitationParts returns the words of a command line that may belong to an invitation. A mail program may have
// wrapped or cut it, so that its parts no longer have the shape that package redact knows.
func invitationParts(args []string) []string {
	words := strings.Fields(strings.Join(args, " "))
	first := slices.IndexFunc(words, func(word string) bool {
		mayBeFragment := words[0] == "login" && encodedText.MatchString(word) && !strings.Contains(word, "/")
		return strings.Contains(word, client.InvitationPrefix) || mayBeFragment
	})
	if first < 0 {
		return nil
	}
	return slices.DeleteFunc(words[first:], func(word string) bool { return strings.HasPrefix(word, "--") && !encodedText.MatchString(word) })
}

// read returns the text of the invitation.
func (c *loginCmd) read(ctx context.Context) (string, error) {
	if strings.Contains(c.Invitation, client.InvitationPrefix) {
		return c.Invitation, nil
	}
	if c.Invitation == "" || c.Invitation == "-" {
		text, err := readInput(ctx, c.err, "the line from localsnap token create --invite")
		return string(text), err
	}
	f, err := os.Open(c.Invitation)
	if err != nil {
		return "", err
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.Mode().Perm()&0o044 != 0 {
		fmt.Fprintf(c.err, "warning: other users can read the token in %s: delete that file after the login\n", plain(c.Invitation))
	}
	text, err := io.ReadAll(io.LimitReader(f, 64<<10))
	return string(text), err
}

func restrictions(who client.CallerReply) (text string) {
	if who.ReadOnly {
		text += ", read-only"
	}
	if who.Expires != 0 {
		text += ", until " + timeText(who.Expires)
	}
	return text
}

// warnIfOverridden names what keeps commands from using the saved login.
func (c *loginCmd) warnIfOverridden() {
	for _, name := range []string{"LOCALSNAP_SERVERS", "LOCALSNAP_SOCKET", "LOCALSNAP_TLS", tokenFileVariable, tokenVariable} {
		taken := name == tokenVariable && takeTokenVariable() != ""
		if taken || os.Getenv(name) != "" {
			fmt.Fprintf(c.err, "warning: commands ignore this login while %s is set\n", name)
		}
	}
	a := &access{err: io.Discard}
	switch _, err := a.connect(); {
	case errors.Is(err, errTwoClusters):
		fmt.Fprintln(c.err, "warning: commands cannot use this login while a trial cluster runs on this machine")
	case err == nil && a.TokenFile == "":
		fmt.Fprintln(c.err, "warning: commands ignore this login, because this machine has a cluster of its own")
	}
}

func (a *access) useLogin(saved login.Saved) {
	a.Servers, a.https, a.noServer = saved.Servers, saved.HTTPS, nil
	a.TLS, a.TokenFile = saved.TLS, saved.TokenFile
}

// useSavedLogin directs a to the user's saved login, if there is one. The caller has found no other server.
func (a *access) useSavedLogin(here setup.Dirs) {
	path, err := client.LoginPath()
	if err != nil || a.TLS != "" || a.hasToken() {
		return
	}
	switch saved, err := login.Load(path); {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, fs.ErrPermission):
	case err != nil:
		a.noServer = fmt.Errorf("%w: %w; repeat localsnap login", errUnreachable, err)
	case !hasOtherCluster(here, saved.Servers):
		a.useLogin(saved)
	}
}

// hasOtherCluster reports whether the caller normally reaches a cluster of this machine that servers are
// not part of. A command for that cluster must fail while it is down, and not go to another one.
func hasOtherCluster(here setup.Dirs, servers []address.Server) bool {
	if node := configured(here); node != nil {
		known := func(s address.Server) bool { return slices.Contains(node.Servers, s) }
		return !slices.ContainsFunc(servers, known)
	}
	_, noServer := os.ReadDir(filepath.Dir(here.ServerSocket()))
	return noServer == nil || len(here.NodeConfig().Flags()) > 0
}

// invitation returns the servers and the CA of a's cluster. If balancer is not nil, it replaces the servers.
func (a *access) invitation(ctx context.Context, balancer *login.Endpoint) (i client.Invitation, err error) {
	if i.Servers, err = a.invitedServers(ctx, balancer); err != nil {
		return i, err
	}

	dir := a.certificateDir()
	if dir == "" {
		return i, checkProtected(i.Servers)
	}
	certificates, err := identity.Certificates(dir)
	for _, ca := range certificates[login.CAFile] {
		i.CA += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Raw}))
	}
	return i, err
}

// invitedServers returns the addresses at which an invited user reaches a's cluster.
func (a *access) invitedServers(ctx context.Context, balancer *login.Endpoint) (servers []string, err error) {
	if balancer != nil {
		return []string{balancer.String()}, nil
	}
	if a.trustsSystem() { // without the cluster's CA, the user could not verify the servers themselves
		return a.endpoints(), nil
	}

	reply, err := get(ctx, a, a.api.ListServers, client.ListServersRequest{})
	if client.Refused(err, client.InvalidUser) { // a manager can pass on only its own way in
		return a.endpoints(), nil
	}
	if err != nil {
		return nil, err
	}
	own, err := a.clusterAddress(ctx)
	if err != nil {
		return nil, err
	}

	if own != nil {
		for _, host := range append(own.Hosts, own.Address) {
			servers = append(servers, address.HostPort{Host: host, Port: vip.Port}.String())
		}
	}
	onlyWayIn := a.Socket == "" && len(a.Servers) == 1 && !a.Servers[0].IsLoopback() // may be a load balancer
	if onlyWayIn && !slices.Contains(servers, a.Servers[0].String()) {
		servers = append(servers, a.Servers[0].String())
	}
	for _, s := range reply.Servers {
		if !slices.Contains(servers, s.Address) {
			servers = append(servers, s.Address)
		}
	}
	return servers, nil
}

// certificateDir returns a directory with the CA of a's cluster, or "" if the caller has none.
func (a *access) certificateDir() string {
	here := setup.Installed()
	if node := configured(here); a.TLS == "" && node != nil && a.Socket == here.ServerSocket() {
		return node.TLS
	}
	return a.TLS
}

// checkProtected fails if a token for servers would cross the network without TLS.
func checkProtected(servers []string) error {
	for _, text := range servers {
		var s login.Endpoint
		err := s.UnmarshalText([]byte(text))
		if protected := s.HTTPS || s.IsLoopback(); err != nil || !protected {
			return errors.New("an invitation needs the certificate of the cluster's CA: add --tls DIR")
		}
	}
	return nil
}
