package supervisor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
)

// keepalivedStartup is the time after its start in which keepalived may not handle SIGHUP yet.
const keepalivedStartup = time.Second

// keepalived is the running VRRP daemon.
type keepalived struct {
	*process
	dir     directory
	site    site
	started time.Time

	config   []byte
	peers    []netip.Addr // in config
	priority int
}

// startKeepalived starts with priorityNone.
func startKeepalived(dir directory, s site, r balancer.Request) (*keepalived, error) {
	k := &keepalived{dir: dir, site: s, started: time.Now(), config: renderKeepalived(dir, s, r), peers: s.peers(r)}
	err := errors.Join(
		dir.write(claimFile, fmt.Appendln(nil, s.ip)),
		dir.write(priorityFile, renderPriority(priorityNone)),
		dir.write(keepalivedFile, k.config))
	if err != nil {
		return nil, err
	}

	parent, child := dir.join("keepalived.pid"), dir.join("vrrp.pid")
	_, _ = os.Remove(parent), os.Remove(child) // a killed keepalived leaves them
	cmd := exec.Command(balancer.Keepalived, "--dont-fork", "--dont-respawn", "--log-console", "--no-syslog", "--vrrp",
		"--use-file", dir.join(keepalivedFile), "--pid", parent, "--vrrp_pid", child)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	k.process, err = start(cmd)
	return k, err
}

// apply reloads the configuration if the peers have changed. A holder keeps the address meanwhile.
func (k *keepalived) apply(r balancer.Request) error {
	config := renderKeepalived(k.dir, k.site, r)
	if bytes.Equal(config, k.config) || time.Since(k.started) < keepalivedStartup {
		return nil
	}

	if err := k.dir.write(keepalivedFile, config); err != nil {
		return err
	}
	k.signal(syscall.SIGHUP)
	k.config, k.peers = config, k.site.peers(r)
	return nil
}

func (k *keepalived) setPriority(priority int) error {
	if priority == k.priority {
		return nil
	}
	k.priority = priority
	return k.dir.write(priorityFile, renderPriority(priority))
}

// stop ends keepalived, which tells its peers to take over. If it has died instead, the address is still there.
func (k *keepalived) stop() error {
	k.end(syscall.SIGTERM)
	_ = syscall.Kill(-k.cmd.Process.Pid, syscall.SIGKILL) // its VRRP process may have outlived it
	return release(k.dir)
}

// release deletes the address that a session has claimed, if the machine still has it.
func release(dir directory) error {
	claim, err := os.ReadFile(dir.join(claimFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	text, _, _ := strings.Cut(strings.TrimSpace(string(claim)), " ") // version 0.13.0 adds the interface
	ip, err := netip.ParseAddr(text)
	if err != nil {
		return fmt.Errorf("%s: %w", dir.join(claimFile), err)
	}

	// The interface may have been renamed since the claim.
	if device, subnet, err := balancer.Locate(ip); err == nil && subnet.IsSingleIP() {
		ctx, cancel := context.WithTimeout(context.Background(), exitWait)
		defer cancel()
		if out, err := exec.CommandContext(ctx, "ip", "address", "delete", text+"/32", "dev", device.Name).CombinedOutput(); err != nil {
			return fmt.Errorf("delete the address %s from %s: %w: %s", ip, device.Name, err, bytes.TrimSpace(out))
		}
	}
	return os.Remove(dir.join(claimFile))
}
