package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
)

// network is a set of machines, each a network namespace with one link to a switch. The switch has
// a namespace too, so the host's own network stays as it is.
type network struct {
	name     string // prefix of the namespaces
	machines int
}

// gigabitPayload is the TCP payload that a shaped link carries in one direction, in bytes per second.
// A frame of 1,514 bytes holds 1,448.
const gigabitPayload = 1e9 / 8 * 1448 / 1514

func (n network) namespace(machine int) string { return fmt.Sprint(n.name, "-m", machine) }

func (n network) bridge() string { return n.name + "-switch" }

func address(machine int) string { return fmt.Sprint("10.77.0.", machine+1) }

// create creates the namespaces and their links. The caller must call remove, even after an error.
func (n network) create(ctx context.Context) error {
	lines := []string{
		"ip netns add SWITCH",
		"ip -n SWITCH link add name br type bridge",
		"ip -n SWITCH link set dev br up",
	}
	if err := n.run(ctx, 0, lines); err != nil {
		return err
	}
	return n.onEach(ctx,
		"ip netns add MACHINE",
		"ip -n SWITCH link add name PORT type veth peer name eth0 netns MACHINE",
		"ip -n SWITCH link set dev PORT master br up",
		"ip -n MACHINE address add ADDRESS/24 dev eth0",
		"ip -n MACHINE link set dev eth0 up",
		"ip -n MACHINE link set dev lo up")
}

// shape limits each link to 1 Gbit/s in both directions.
func (n network) shape(ctx context.Context) error {
	const limit = " root tbf rate 1gbit burst 128k latency 20ms"
	return n.onEach(ctx, "tc -n MACHINE qdisc add dev eth0"+limit, "tc -n SWITCH qdisc add dev PORT"+limit)
}

// onEach runs the command lines for each machine.
func (n network) onEach(ctx context.Context, lines ...string) error {
	for machine := range n.machines {
		if err := n.run(ctx, machine, lines); err != nil {
			return err
		}
	}
	return nil
}

// run runs command lines, with their placeholders replaced by the names of one machine.
func (n network) run(ctx context.Context, machine int, lines []string) error {
	names := strings.NewReplacer("SWITCH", n.bridge(), "MACHINE", n.namespace(machine), "PORT", fmt.Sprint("port", machine), "ADDRESS", address(machine))
	for _, line := range lines {
		words := strings.Fields(names.Replace(line))
		if err := execute(ctx, words[0], words[1:]...); err != nil {
			return err
		}
	}
	return nil
}

// sent returns the bytes that all machines have sent.
func (n network) sent(ctx context.Context) (bytes float64, err error) {
	out, err := exec.CommandContext(ctx, "ip", "-n", n.bridge(), "-statistics", "-json", "link", "show", "type", "veth").Output()
	if err != nil {
		return 0, fmt.Errorf("list the links of %s: %w", n.bridge(), err)
	}
	var ports []struct {
		Stats64 struct{ Rx struct{ Bytes float64 } }
	}
	if err := json.Unmarshal(out, &ports); err != nil {
		return 0, fmt.Errorf("read the counters of %s: %w", n.bridge(), err)
	}
	for _, port := range ports {
		bytes += port.Stats64.Rx.Bytes
	}
	return bytes, nil
}

// remove deletes those of the namespaces that exist.
func (n network) remove() {
	for machine := range n.machines {
		exec.Command("ip", "netns", "delete", n.namespace(machine)).Run()
	}
	exec.Command("ip", "netns", "delete", n.bridge()).Run()
}
