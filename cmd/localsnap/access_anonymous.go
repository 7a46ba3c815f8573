package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"syscall"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/login"
)

// A command without credentials sends plain HTTP. A server that uses TLS says so, but HAProxy only closes the
// connection, which looks like an outage.

// adviseAnonymous adds the next step to an error that the lack of TLS or of a token may have caused.
func (a *access) adviseAnonymous(err error) error {
	wasClosed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	mayNeedTLS := wasClosed || errors.Is(err, client.ErrNeedsTLS)
	mayNeedLogin := mayNeedTLS || needsAuthentication(err)
	switch {
	case mayNeedLogin && a.bypassesLogin():
		return fmt.Errorf("%w; your login has this address, but a command uses it only without --servers and LOCALSNAP_SERVERS", err)
	case mayNeedTLS:
		return fmt.Errorf("%w; for a cluster with TLS, add --tls DIR or set LOCALSNAP_TLS, or run localsnap login", err)
	}
	return err
}

// bypassesLogin reports whether a flag or a variable names a server of the saved login.
func (a *access) bypassesLogin() bool {
	path, err := client.LoginPath()
	if err != nil || len(a.Endpoints) == 0 {
		return false
	}

	saved, err := login.Load(path)
	return err == nil && slices.ContainsFunc(a.Servers, func(s address.Server) bool { return slices.Contains(saved.Servers, s) })
}
