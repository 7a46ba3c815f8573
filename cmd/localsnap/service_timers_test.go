package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Each command runs in a child process that is stopped at once, and then prints its slack.
func TestOnlyServersOfVolumesRaiseTheTimerSlack(t *testing.T) {
	tier.Full(t)
	if command := os.Getenv(commandVariable); command != "" {
		ownsProcess = true
		ctx, stop := context.WithCancel(t.Context())
		stop()
		execute(ctx, strings.Fields(command), io.Discard, os.Stderr)

		slack, _ := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
		_, _, errno := syscall.AllThreadsSyscall(unix.SYS_GETPID, 0, 0, 0)
		fmt.Printf("raised: %t, possible: %t\n", time.Duration(slack) == timerSlack, errno != unix.ENOTSUP)
		os.Exit(0)
	}
	t.Parallel()

	port := freePorts(t)
	servers := fmt.Sprint(" --servers=127.0.0.1:", port)
	node := fmt.Sprint("node --id=n --address=127.0.0.1 --linger=0s --port=", port, " --nbd-port=", port+40, servers)
	for command, raises := range map[string]bool{
		fmt.Sprint("chunkserver --listen=127.0.0.1:", port+30, servers):     true,
		fmt.Sprint("gateway --nbd-port=", port+40, servers):                 true,
		fmt.Sprint("dev --api-port=", port, " --nbd-port=", port+40):        true,
		fmt.Sprint("server --id=s --linger=0s --server=s=127.0.0.1:", port): false,
		node:                    true,
		node + " --role=server": false,
	} {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), commandVariable+"="+command+" --data="+t.TempDir())
		out, err := child.CombinedOutput()

		usesCgo := strings.Contains(string(out), "possible: false")
		if want := fmt.Sprintf("raised: %t,", raises && !usesCgo); err != nil || !strings.Contains(string(out), want) {
			t.Errorf("%s: want %q, got %v:\n%s", command, want, err, out)
		}
	}
}
