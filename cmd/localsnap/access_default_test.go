package main

import (
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/internal/node/setup"
)

// A command must not reach the trial while that runs, and the login's cluster once it has stopped.
func TestTrialBesideLogin(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	trial, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer trial.Close()
	dev := make([]address.Server, 1)
	if err := dev[0].HostPort.UnmarshalText([]byte(trial.Addr().String())); err != nil {
		t.Fatal(err)
	}

	logIn := func(server string) {
		path, err := client.LoginPath()
		invitation := client.Invitation{Servers: []string{server}, Token: "secret"}
		if err := errors.Join(err, login.Save(invitation, path, func(login.Saved) error { return nil })); err != nil {
			t.Fatal(err)
		}
	}
	selected := func() string {
		a := &access{err: io.Discard}
		if err := a.selectDefault(setup.Dirs{ConfigDir: t.TempDir(), DataDir: t.TempDir()}, dev); err != nil {
			return err.Error()
		}
		return strings.Join(a.endpoints(), ",")
	}

	if got := selected(); got != dev[0].String() {
		t.Errorf("without a login: %s", got)
	}
	logIn(dev[0].String())
	if got := selected(); got != dev[0].String() {
		t.Errorf("with a login to the trial: %s", got)
	}

	const production = "127.0.0.9:5555"
	logIn(production)
	if got := selected(); !strings.Contains(got, "LOCALSNAP_SERVERS="+dev[0].String()) || !strings.Contains(got, "your login at "+production) {
		t.Errorf("with both: %s; want a refusal that names them", got)
	}
	trial.Close()
	if got := selected(); got != production {
		t.Errorf("without the trial: %s", got)
	}
}
