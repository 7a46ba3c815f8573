package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/node/setup"
)

// errTwoClusters means that a command has named no cluster, and that more than one fits.
var errTwoClusters = errors.New("two clusters fit")

// selectDefault selects the cluster of a command that names none. dev has the servers of a trial cluster.
func (a *access) selectDefault(here setup.Dirs, dev []address.Server) error {
	a.Socket, a.Servers, a.noServer = nearest(here.ServerSocket(), dev)
	switch {
	case a.Socket != "":
		return nil
	case a.noServer == nil:
		return a.checkTrialIsAlone(here, dev)
	}

	a.Servers = dev // not yet an error: doctor and run --try-save work without a server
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

// checkTrialIsAlone returns an error if the command would reach another cluster without the running trial. A user who
// had got used to the trial's answers would then change that cluster as soon as the trial stopped.
func (a *access) checkTrialIsAlone(here setup.Dirs, dev []address.Server) error {
	other := &access{credentials: a.credentials, err: io.Discard, noServer: errUnreachable}
	other.useJoinedOrLogin(here)

	isTrial := slices.ContainsFunc(other.Servers, func(s address.Server) bool { return slices.Contains(dev, s) })
	if other.noServer != nil || isTrial {
		return nil
	}

	origin := "your login"
	if other.joined != nil && other.TokenFile == a.TokenFile {
		origin = "this machine's cluster"
	}
	return fmt.Errorf("%w, so nothing was done: to use the running trial, set LOCALSNAP_SERVERS=%s; to use %s at %s, stop the trial",
		errTwoClusters, dev[0], origin, strings.Join(other.endpoints(), ", "))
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
	return "", nil, fmt.Errorf("%w: none is running on this machine, or its socket requires root; run localsnap login, or specify --servers", errUnreachable)
}
