package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/cmd/role"
)

// errTwoClusters means that a command has named no cluster, and that more than one fits.
var errTwoClusters = errors.New("two clusters fit")

// errNoLocalServer means that a command has named no cluster, and that none fits.
var errNoLocalServer = fmt.Errorf("%w: none is running on this machine, or its socket requires root; run localsnap login, or specify --servers", errUnreachable)

// selectDefault selects the cluster of a command that names none. dev has the servers of a trial cluster.
func (a *access) selectDefault(here setup.Dirs, dev []address.Server) error {
	a.Socket, a.Servers, a.noServer = nearest(here.ServerSocket(), dev)
	if a.Socket != "" {
		return a.checkNodeIsAlone(dev)
	}
	if a.noServer == nil {
		if usesTrial, err := a.choosesTrial(here, dev); usesTrial || err != nil {
			return err
		}
	}

	a.Servers, a.noServer = dev, errNoLocalServer // not yet an error: doctor and run --try-save work without a server
	a.useJoinedOrLogin(here)
	return nil
}

// useJoinedOrLogin selects the cluster that this machine has joined, or else the user's login. It clears a.noServer if it finds one.
func (a *access) useJoinedOrLogin(here setup.Dirs) {
	a.useJoined(here)
	if a.noServer != nil {
		a.useSavedLogin(here)
	}
}

// checkNodeIsAlone returns an error if a user at a terminal may mean a running trial, and would reach this machine's
// server instead. Other commands continue, because any user can start a trial, and that must not stop the timers and units.
func (a *access) checkNodeIsAlone(dev []address.Server) error {
	if !a.hasTerminal() {
		return nil
	}
	trial := trialCluster(dev)
	if trial == "" || trial == clusterBehind(role.AdminClient(filepath.Dir(a.Socket)), "localhost") { // a node can have the trial's address
		return nil
	}
	return twoClusters(dev, "to use this machine's cluster, set LOCALSNAP_SOCKET="+argument(a.Socket))
}

// choosesTrial reports whether the command goes to the program that listens at the addresses of a trial. It returns an
// error if that is a trial, and if the command would reach another cluster without it. A user who had got used to the
// trial's answers would then change that cluster as soon as the trial stopped.
func (a *access) choosesTrial(here setup.Dirs, dev []address.Server) (bool, error) {
	other := &access{credentials: a.credentials, err: io.Discard, noServer: errUnreachable}
	other.useJoinedOrLogin(here)

	isNode := other.joined != nil && other.TokenFile == a.TokenFile
	isRootOfNode := isNode && os.Geteuid() == 0
	awaitsServer := isRootOfNode && errors.Is(other.noServer, errUnreachable) // root's commands must fail while that is down
	hasOther := other.noServer == nil || awaitsServer
	isTrial := slices.ContainsFunc(other.Servers, func(s address.Server) bool { return slices.Contains(dev, s) })

	switch {
	case !hasOther || isTrial:
		return true, nil
	case isRootOfNode && !a.hasTerminal(): // as in checkNodeIsAlone
		return false, nil
	case trialCluster(dev) == "": // another program has the port
		return false, nil
	case isNode:
		return false, twoClusters(dev, "to use this machine's cluster, stop the trial")
	}
	return false, twoClusters(dev, "to use your login at "+strings.Join(other.endpoints(), ", ")+", stop the trial")
}

func twoClusters(dev []address.Server, otherwise string) error {
	return fmt.Errorf("%w, so nothing was done: to use the running trial, set LOCALSNAP_SERVERS=%s; %s", errTwoClusters, dev[0], otherwise)
}

// hasTerminal reports whether the command runs in a terminal, even if a pipe has replaced its input or its output.
func (a *access) hasTerminal() bool { return isTerminal(os.Stdin) || isTerminal(a.err) }

// trialCluster returns the ID of the cluster that replies at the addresses of a trial, or "" if no server of localsnap does.
func trialCluster(dev []address.Server) string {
	direct := &http.Client{
		Transport:     &http.Transport{DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	for _, s := range dev {
		if id := clusterBehind(direct, s.String()); id != "" {
			return id
		}
	}
	return ""
}

// clusterBehind returns the ID of the cluster whose server replies at a local address within a second, or "".
func clusterBehind(c *http.Client, host string) string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()

	reply, err := getHealth(ctx, c, "http://"+host, nil)
	if err != nil {
		return ""
	}
	return reply.Header.Get(inventory.HeaderCluster)
}

// nearest selects the default servers: the local admin socket if it accepts a
// connection, or else the servers of localsnap dev unless all refuse connections.
func nearest(socket string, dev []address.Server) (string, []address.Server, error) {
	if conn, err := net.Dial("unix", socket); err == nil {
		conn.Close()
		return socket, nil, nil
	}
	for _, s := range dev {
		conn, err := net.DialTimeout("tcp", s.String(), time.Second)
		if err == nil {
			conn.Close()
		}
		if !errors.Is(err, syscall.ECONNREFUSED) {
			return "", dev, nil
		}
	}
	return "", nil, errNoLocalServer
}
