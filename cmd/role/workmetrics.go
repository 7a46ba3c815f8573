package role

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/coordinator"
)

// stateFigures emits the work of a server's state machine.
func stateFigures(f figures, s cluster.Status) {
	f.counter("localsnap_state_reads_total", "Records and index entries that this server's commands and queries have read.", s.Accesses)
	for command, applied := range s.Commands {
		labels := prometheus.Labels{"command": command}
		f.emit(prometheus.CounterValue, "localsnap_commands_total", "Commands that this server has applied, by type.", float64(applied.Count), labels)
		f.emit(prometheus.CounterValue, "localsnap_command_seconds_total", "Time that this server has taken to apply commands, by type.", applied.Total.Seconds(), labels)
	}
}

// sizeFigures emits the size of a server's state.
func sizeFigures(f figures, c *coordinator.Coordinator) {
	used, limit, memory := c.StateSize()
	f.gauge("localsnap_state_used_bytes", "Size of this server's metadata, to which its limit applies.", float64(used))
	f.gauge("localsnap_state_memory_bytes", "Memory that this server's metadata takes.", float64(memory))
	f.gauge("localsnap_state_limit_bytes", "Size of the metadata from which this server, as the leader, refuses new volumes, snapshots and clones.", float64(limit))
}

// dutyFigures emits the leader's background work.
func dutyFigures(f figures, c *coordinator.Coordinator) {
	duties, _ := c.Duties() // a server that has just stopped leading has none
	for _, d := range duties {
		labels := prometheus.Labels{"duty": d.Name}
		f.emit(prometheus.CounterValue, "localsnap_duty_passes_total", "Passes of the leader's background work in its present term.", float64(d.Passes), labels)
		f.emit(prometheus.CounterValue, "localsnap_duty_failures_total", "Passes of the leader's background work that have failed in its present term.", float64(d.Failures), labels)
		f.emit(prometheus.CounterValue, "localsnap_duty_seconds_total", "Time that the passes of the leader's background work have taken in its present term.", d.Busy.Seconds(), labels)
	}
}
