package main

import (
	"path/filepath"
	"slices"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/login/disklogin"
	"github.com/localsnap/localsnap/cmd/internal/login/transport"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/cmd/role"
)

// A diskCommand is a command for one disk, which may be attached already.
type diskCommand interface {
	recordedDisk() (d disk.Disk, isRemote bool)
}

func (c *attachCmd) recordedDisk() (disk.Disk, bool) { return c.remoteDisk(c.Volume) }

func (c *detachCmd) recordedDisk() (disk.Disk, bool) { return c.remoteDisk(c.Volume) }

// useProxyOf makes the proxy of a command's disk the default. The command may lack HTTPS_PROXY, as under sudo.
func (a *access) useProxyOf(c diskCommand) {
	if d, isRemote := c.recordedDisk(); isRemote {
		a.diskProxy = recordedProxy(*d.Remote)
	}
}

// recordedProxy returns a function that reads the proxy settings of a disk, which a later attach can change.
func recordedProxy(r disk.Remote) func() transport.Proxy {
	return func() transport.Proxy { return disklogin.ProxyOf(r) }
}

// proxyRule returns the function that selects the proxy settings for each connection of a, or nil if all are direct.
func (a *access) proxyRule() func(address string) transport.Proxy {
	settings := a.diskProxy
	if given := transport.ProxyFromEnvironment(); given.URL != "" && !a.isRelay {
		settings = func() transport.Proxy { return given }
		if err := given.Check(); err != nil && a.https && !a.warnedOfProxy {
			a.warn(err.Error())
			a.warnedOfProxy = true
		}
	}
	if !a.https || settings == nil {
		return nil
	}

	own := ownServers(setup.Installed())
	var proxied []string
	for _, s := range a.Servers {
		if a.writtenAsHTTPS(s) && !slices.Contains(own, s) {
			proxied = append(proxied, s.String())
		}
	}

	return func(address string) transport.Proxy {
		if !slices.Contains(proxied, address) {
			return transport.Proxy{}
		}
		return settings()
	}
}

// ownServers returns the servers of the cluster of which this machine is a node, if any.
func ownServers(here setup.Dirs) []address.Server {
	node := configured(here)
	if node == nil {
		return nil
	}
	return slices.Concat(role.LearnedServers(filepath.Join(here.DataDir, "node")), node.Servers)
}
