package program

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// scopeCommand runs a program outside its caller's unit, whose processes systemd kills when that unit stops. Without
// the default dependencies, the program still runs while a shutdown unmounts the file systems.
var scopeCommand = []string{"systemd-run", "--scope", "--quiet", "--collect", "--property=DefaultDependencies=no"}

// scopeTimeout limits the wait for systemd, after which programs start without a scope.
const scopeTimeout = 10 * time.Second

// hasScopes reports whether this process can create scopes. A container may see /run/systemd, but not reach systemd.
var hasScopes = sync.OnceValue(func() bool {
	if _, err := os.Stat("/run/systemd/system"); err != nil || os.Geteuid() != 0 {
		return false
	}

	ctx, cancel := context.WithTimeout(context.Background(), scopeTimeout)
	defer cancel()
	_, err := Run(ctx, scopeCommand[0], append(slices.Clone(scopeCommand[1:]), "true")...)
	return err == nil
})

// InScope returns a command line that runs args in a systemd scope of its own, or args if that is impossible.
func InScope(description string, args ...string) []string {
	if !hasScopes() {
		return args
	}
	return slices.Concat(scopeCommand, []string{"--description=" + description}, args)
}

// backgroundVariables are the settings with which a background program finds other programs, its files and its cluster.
var backgroundVariables = []string{
	"PATH", "LD_LIBRARY_PATH", "HOME", "XDG_CONFIG_HOME", "TZ",
	"LOCALSNAP_CONFIG_DIR", "LOCALSNAP_DATA_DIR", "LOCALSNAP_DISKS", "LOCALSNAP_GATEWAY", "LOCALSNAP_KEYS",
	"SSL_CERT_FILE", "SSL_CERT_DIR", "HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy",
	"GODEBUG", "GOMAXPROCS", "GOMEMLIMIT", "GORACE", "GOCOVERDIR",
}

// TrimEnvironment leaves a result of [Command] only the variables that a background program needs. The environment of a CI
// job has secrets, and a marker by which the runner finds and kills the job's processes.
func TrimEnvironment(cmd *exec.Cmd) {
	cmd.Env = slices.DeleteFunc(cmd.Env, func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return !slices.Contains(backgroundVariables, name)
	})
}

// Background prepares a program that outlives this process, its terminal and its systemd unit. The program keeps no
// directory busy, and inherits no descriptor but its standard streams and the extra files.
func Background(description string, extra []*os.File, args ...string) (*exec.Cmd, error) {
	args = InScope(description, args...)
	cmd, err := Command(context.Background(), args[0], args[1:]...)
	if err != nil {
		return nil, err
	}

	TrimEnvironment(cmd)
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.ExtraFiles = OnlyFiles(extra...)
	return cmd, nil
}

// OnlyFiles returns the exec.Cmd.ExtraFiles with which a program gets no other files than these. By default, it also
// gets the descriptors that this process has inherited, and would keep a lock or a pipe of the caller open.
func OnlyFiles(files ...*os.File) []*os.File {
	const firstExtra = 3
	open, _ := os.ReadDir("/proc/self/fd") // without /proc, the descriptors are unknown

	for _, entry := range open {
		fd, _ := strconv.Atoi(entry.Name())
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0)
		inherited := err == nil && flags&unix.FD_CLOEXEC == 0
		for inherited && firstExtra+len(files) <= fd {
			files = append(files, nil) // closes that descriptor in the child
		}
	}
	return files
}
