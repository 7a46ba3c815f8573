package main

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/bundle"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/cmd/role"
)

// needsNoCluster defers the connection to writeBundle, for which an expired certificate or a missing
// token is a fact to record.
func (c *doctorCmd) needsNoCluster() bool { return c.Bundle != "" }

func (c *doctorCmd) writeBundle(ctx context.Context, a *access) error {
	if _, err := a.connect(); err != nil {
		a.api, a.noServer = client.New(address.Texts(a.Servers)...), err
	}
	a.useMachineCertificate()
	defer a.api.HTTP.CloseIdleConnections()
	var secrets bundle.Secrets
	secrets.Add(a.api.Token)
	secrets.AddVariables(os.Environ())

	var servers []bundle.Role
	switch {
	case a.noServer != nil:
	case a.Socket != "":
		servers = []bundle.Role{{Name: a.Socket, Client: a.api.HTTP, URL: "http://localhost"}}
	default:
		for _, s := range a.Servers {
			servers = append(servers, bundle.Role{Name: s.String(), Client: a.api.HTTP, URL: a.urlOf(s.String())})
		}
	}
	local := func() (roles []bundle.Role) {
		for _, r := range inEachDir(ctx, roleDirs(c.Data), rolesIn) {
			roles = append(roles, bundle.Role{Name: r.Dir, Client: role.AdminClient(r.Dir), URL: "http://admin"})
		}
		return roles
	}
	parts := []bundle.Part{bundle.Findings(func(ctx context.Context) []doctor.Finding { return doctor.Judge(a.examine(ctx, c.Data)) })}
	parts = append(parts, bundle.Cluster(a.api, a.noServer, &secrets)...)
	parts = append(parts, bundle.Roles(servers, local)...)
	parts = append(parts, bundle.Machine(version, setup.Installed().ConfigDir, &secrets)...)
	incomplete, err := bundle.Write(ctx, c.Bundle, &secrets, parts)
	if err != nil {
		return err
	}

	text := "wrote " + word(c.Bundle) + "\n"
	if len(incomplete) > 0 {
		text += fmt.Sprintf("missing or incomplete: %s; the bundle's index.txt gives the reasons\n", strings.Join(incomplete, ", "))
	}
	return a.say(struct {
		File       string
		Incomplete []string `json:",omitempty"`
		Reveals    string
	}{c.Bundle, incomplete, bundle.Reveals}, "%s\n%s\nRead it before you share it: tar -xzOf %s | less", text, bundle.Reveals, argument(c.Bundle))
}
