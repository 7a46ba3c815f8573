package role

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/localsnap/localsnap/chunkserver"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/coordinator"
	"github.com/localsnap/localsnap/cmd/role/logqueue"
)

// figures receives the metrics of one scrape. The roles count in plain Stats values, which only
// this file converts to Prometheus metrics.
type figures chan<- prometheus.Metric

func (f figures) emit(kind prometheus.ValueType, name, help string, value float64, labels prometheus.Labels) {
	f <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, labels), kind, value)
}

func (f figures) gauge(name, help string, value float64) {
	f.emit(prometheus.GaugeValue, name, help, value, nil)
}

func (f figures) counter(name, help string, value uint64) {
	f.emit(prometheus.CounterValue, name, help, float64(value), nil)
}

// by emits a gauge with one label.
func (f figures) by(label, is, name, help string, value float64) {
	f.emit(prometheus.GaugeValue, name, help, value, prometheus.Labels{label: is})
}

func (f figures) durations(name, help string, seen meter.Distribution) {
	f <- prometheus.MustNewConstHistogram(prometheus.NewDesc(name, help, nil, nil), seen.Count, seen.Total.Seconds(), seen.AtMost)
}

// boolValue converts a boolean to a metric value.
func boolValue(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

// collector is an unchecked prometheus.Collector: it does not describe its metrics in advance.
type collector func(figures)

func (collector) Describe(chan<- *prometheus.Desc)      {}
func (t collector) Collect(ch chan<- prometheus.Metric) { t(ch) }

// newRegistry returns a registry with the metrics of a role and its process.
func newRegistry(role *prometheus.Registry, id *identity.Identity) *prometheus.Registry {
	r := processRegistry(id)
	r.MustRegister(role)
	return r
}

// roleRegistry returns a registry with a role's own metrics.
func roleRegistry(role, version string, own collector) *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(own, collector(func(f figures) {
		f <- prometheus.MustNewConstMetric(prometheus.NewDesc("localsnap_info", "Always 1. The labels give the role and version.", []string{"role", "version"}, nil),
			prometheus.GaugeValue, 1, role, version)
	}))
	return r
}

// processRegistry returns a registry with the metrics that all roles of a process have in common.
func processRegistry(id *identity.Identity) *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	r.MustRegister(collector(func(f figures) {
		if id != nil {
			if cert := id.Certificate(); cert != nil {
				f.gauge("localsnap_certificate_expiry_timestamp_seconds", "Expiry time of this role's certificate.", float64(cert.NotAfter.Unix()))
			}
			for _, text := range id.Troubles() {
				f.by("trouble", text, "localsnap_certificate_troubles", "1 for each unusable certificate file, and each malformed line of the revocation list.", 1)
			}
		}
		f.gauge("localsnap_clock_seconds", "Wall clock of the machine, in seconds since the Unix epoch.", float64(time.Now().UnixMicro())/1e6)
		f.counter("localsnap_log_dropped_lines_total", "Log lines that the process has dropped, because its log was blocked or has failed.", logqueue.Stderr.Dropped())
	}))
	return r
}

// serverFigures collects the metrics of a metadata server. Only the leader reports cluster-wide
// metrics.
func serverFigures(node *cluster.Node, c *coordinator.Coordinator) collector {
	return func(f figures) {
		s := node.Status()
		for _, state := range []string{"leader", "follower", "candidate", "shutdown"} {
			f.by("state", state, "localsnap_raft_state", "1 for this server's current Raft state.", boolValue(s.State == state))
		}
		f.gauge("localsnap_raft_term", "Current Raft term of this server.", float64(s.Term))
		f.gauge("localsnap_raft_last_index", "Index of the last entry in this server's log.", float64(s.Last))
		f.gauge("localsnap_raft_commit_index", "Highest index that this server knows to be committed.", float64(s.Commit))
		f.gauge("localsnap_raft_applied_index", "Index of the last entry that this server has applied.", float64(s.Applied))
		f.gauge("localsnap_raft_requests", "Commands and queries in flight in Raft.", float64(s.Requests))
		f.gauge("localsnap_raft_voters", "Metadata servers that vote, in this server's configuration.", float64(s.Voters))
		if s.State == "leader" {
			f.gauge("localsnap_raft_failure_tolerance", "Further voters that may fail without the loss of the quorum.", float64(s.MayFail))
		}
		if s.Silence >= 0 {
			f.gauge("localsnap_raft_leader_silence_seconds", "Time since the last contact with the leader; 0 on the leader.", s.Silence.Seconds())
		}
		f.durations("localsnap_raft_write_duration_seconds", "Latency of durable writes to the Raft log or vote.", s.Writes)
		stateFigures(f, s)
		sizeFigures(f, c)
		if s, err := c.Stats(); err == nil {
			dutyFigures(f, c)
			clusterFigures(f, s)
			poolFigures(f, c)
			backupJobFigures(f, c)
			imageFigures(f, c)
		}
	}
}

// clusterFigures emits the cluster-wide metrics.
func clusterFigures(f figures, s coordinator.Stats) {
	const nodes, nodesHelp = "localsnap_chunkservers", "Chunkservers by state. Full and draining ones are also counted as present or absent."
	f.by("state", "present", nodes, nodesHelp, float64(s.Present))
	f.by("state", "absent", nodes, nodesHelp, float64(s.Absent))
	f.by("state", "draining", nodes, nodesHelp, float64(s.Draining))
	f.by("state", "full", nodes, nodesHelp, float64(s.Full))
	f.gauge("localsnap_gateways", "Connected gateways.", float64(s.Gateways))

	f.gauge("localsnap_copysets", "Copysets. Each stores an equal share of the data.", float64(s.Copysets))
	f.gauge("localsnap_copysets_degraded", "Copysets with fewer replicas in sync than their pool specifies.", float64(s.Lacking))
	const members, membersHelp = "localsnap_copies", "Replicas of copysets by state: in_sync, syncing (resync in progress) or out."
	f.by("state", "in_sync", members, membersHelp, float64(s.Copies[chunk.InSync]))
	f.by("state", "syncing", members, membersHelp, float64(s.Copies[chunk.Syncing]))
	f.by("state", "out", members, membersHelp, float64(s.Copies[chunk.Out]))

	f.gauge("localsnap_schedules_late", "Volumes whose scheduled snapshot is overdue or was missed.", float64(s.Late))
	const overdue, overdueHelp = "localsnap_backups_overdue", "Volumes whose last backup is stale, or whose first is missing. 0 until some volume has a backup."
	f.by("state", "stale", overdue, overdueHelp, float64(s.StaleBackups))
	f.by("state", "missing", overdue, overdueHelp, float64(s.MissingBackups))
	f.gauge("localsnap_idempotency_key_retention_seconds", "Age at which the busiest user's idempotency keys are dropped. It is 3600 unless the cluster has too many.", s.KeyRetention.Seconds())
	f.gauge("localsnap_promised_bytes", "Total provisioned size of all volumes.", float64(s.Promised))
	for user, taken := range s.Taken {
		f.by("user", user, "localsnap_taken_bytes", "Space used by a user's volumes and snapshots, before replication.", float64(taken))
	}

	const attached, attachedHelp = "localsnap_attachments", "Volumes and snapshots that gateways have open."
	f.by("mode", "write", attached, attachedHelp, float64(s.Writers))
	f.by("mode", "read", attached, attachedHelp, float64(s.Readers))
	f.gauge("localsnap_pairs", "Volumes that are open on two machines for a migration.", float64(s.Pairs))
	f.gauge("localsnap_pair_age_seconds", "Age of the oldest pair; 0 without one.", s.OldestPair.Seconds())
	f.gauge("localsnap_pair_handovers", "The most handovers that any current pair has had.", float64(s.Handovers))

	for kind, jobs := range map[string]coordinator.Jobs{"flatten": s.Flatten, "purge": s.Purge} {
		f.by("kind", kind, "localsnap_job_volumes", "Volumes with a pending or running flatten or purge.", float64(jobs.Volumes))
		f.by("kind", kind, "localsnap_job_chunks_left", "Chunks remaining in running flatten and purge jobs.", float64(jobs.Left))
		f.emit(prometheus.CounterValue, "localsnap_job_chunks_total", "Chunks flattened or purged.", float64(jobs.Done), prometheus.Labels{"kind": kind})
	}
}

func chunkserverFigures(c *chunkserver.Server) collector {
	return func(f figures) {
		s, err := c.Stats()
		if err == nil {
			f.gauge("localsnap_store_used_bytes", "Bytes of data stored on this chunkserver.", float64(s.Store.Used))
			f.gauge("localsnap_store_free_bytes", "Free capacity in bytes, excluding the reserve.", float64(s.Store.Room.Bytes))
			if files := s.Store.Room.Files; files != chunk.Boundless {
				f.gauge("localsnap_store_free_files", "Free inodes, excluding the reserve. Each layer of a chunk needs one.", float64(files))
			}
		}
		f.gauge("localsnap_store_format", "Format version of the data directory.", float64(s.Format))
		f.gauge("localsnap_store_conversion_ratio", "Completed fraction of the directory's conversion to a newer format.", s.Conversion.Done)
		f.counter("localsnap_journal_written_bytes_total", "Bytes written to the journal.", s.Store.Journaled)
		f.gauge("localsnap_journal_backlog_bytes", "Journal bytes since the last checkpoint, which a restart must replay.", float64(s.Store.Backlog))
		f.gauge("localsnap_journal_queued_bytes", "Bytes of operations that are accepted but not yet applied.", float64(s.Store.Queued))
		f.durations("localsnap_journal_sync_duration_seconds", "Latency of journal syncs.", s.Store.Syncs)
		f.durations("localsnap_checkpoint_duration_seconds", "Duration of checkpoints.", s.Store.Checkpoints)

		f.gauge("localsnap_writeback_buffered_bytes", "Bytes of small writes that are journaled but not yet written back.", float64(s.Store.Buffered))
		f.counter("localsnap_writeback_written_bytes_total", "Bytes written back, including those of compaction.", s.Store.WrittenBack)
		f.durations("localsnap_writeback_duration_seconds", "Duration of write-back batches, which are paced to the rate of new writes.", s.Store.WriteBacks)
		f.counter("localsnap_compaction_moved_bytes_total", "Bytes that compaction has moved.", s.Store.Compacted)
		f.gauge("localsnap_store_hole_bytes", "Free bytes within partly used slots. Writes fill them, and compaction returns them to the file system.", float64(s.Store.Holes))

		f.trafficOf("localsnap_chunkserver", s.Clients)
		f.durations("localsnap_chunkserver_write_duration_seconds", "Latency of a write, from its arrival until all in-sync replicas have it.", s.Writes)
		f.gauge("localsnap_replication_lag_entries", "Largest lag of a replica behind a primary on this chunkserver, in operations.", float64(s.Lag))
		f.gauge("localsnap_chunkserver_primaries", "Copysets for which this chunkserver is the primary.", float64(s.Primaries))

		f.gauge("localsnap_resync_copysets", "Copysets that this chunkserver is resyncing.", float64(s.Syncing))
		f.counter("localsnap_resync_received_bytes_total", "Bytes received for resyncs.", s.Copied)
		f.counter("localsnap_resync_sent_bytes_total", "Bytes sent to resync other chunkservers.", s.Supplied)

		f.gauge("localsnap_scrub_progress_ratio", "Completed fraction of the current scrub, by volumes; 1 between scrubs.", s.Store.Scrub.Done)
		if began := s.Store.Scrub.Began; !began.IsZero() {
			f.gauge("localsnap_scrub_started_timestamp_seconds", "Start time of the last scrub.", float64(began.Unix()))
		}
		f.counter("localsnap_scrub_blocks_total", "Blocks of 4 KiB verified by scrubs.", s.Store.Scrub.Blocks)
		f.gauge("localsnap_damaged_blocks_left", "Known corrupt blocks that are not repaired.", float64(s.Store.Scrub.Left))
		f.counter("localsnap_damaged_blocks_total", "Corrupt blocks found by scrubs.", s.Damage.Found)
		f.counter("localsnap_repaired_blocks_total", "Corrupt blocks repaired from another replica.", s.Damage.Mended)
		f.counter("localsnap_repair_failures_total", "Failed attempts to repair a corrupt block.", s.Damage.Unmended)
		f.counter("localsnap_restored_chunks_total", "Chunks whose lost index records were restored from another replica.", s.Restored)
		const compared, comparedHelp = "localsnap_compared_chunks", "Chunks by the result of their last comparison with other replicas: identical, differing, or changing during every attempt."
		last := s.Damage.Search
		f.by("result", "identical", compared, comparedHelp, float64(last.Compared-last.Differing))
		f.by("result", "differing", compared, comparedHelp, float64(last.Differing))
		f.by("result", "changing", compared, comparedHelp, float64(last.Changing))
	}
}

func gatewayFigures(g *volume.Session, clients *nbd.Memory) collector {
	return func(f figures) {
		s := g.Stats()
		f.gauge("localsnap_gateway_leader_connected", "1 if the gateway is connected to the metadata leader.", boolValue(s.Leader))
		now, limit := clients.Connections()
		f.gauge("localsnap_gateway_connections", "NBD connections with an open export.", float64(now))
		f.gauge("localsnap_gateway_max_connections", "Maximum number of NBD connections that --nbd-memory allows.", float64(limit))
		f.gauge("localsnap_gateway_volumes", "Open volumes and snapshots.", float64(s.Volumes))
		f.gauge("localsnap_gateway_requests_in_flight", "Reads and writes in flight.", float64(s.InFlight))
		f.trafficOf("localsnap_gateway", s.Traffic)
		f.durations("localsnap_gateway_read_duration_seconds", "Read latency, sampled for one read in 16.", s.Reads)
		f.durations("localsnap_gateway_write_duration_seconds", "Write latency, sampled for one write in 16.", s.Writes)
		f.counter("localsnap_gateway_local_reads_total", "Chunk reads that a secondary on the same node served instead of the primary.", s.LocalReads)
		f.counter("localsnap_gateway_retries_total", "Requests that were retried because a chunkserver did not serve them.", s.Retries)
	}
}

// trafficOf emits the client I/O counters of a role.
func (f figures) trafficOf(role string, a meter.Amounts) {
	f.counter(role+"_reads_total", "Client reads.", a.Reads)
	f.counter(role+"_read_bytes_total", "Bytes read by clients.", a.ReadBytes)
	f.counter(role+"_writes_total", "Client writes and discards.", a.Writes)
	f.counter(role+"_written_bytes_total", "Bytes written by clients.", a.WrittenBytes)
}

// driveFigures emits the hardware and the health of a node's drives.
func driveFigures(f figures, node string, drives []inventory.Drive) {
	for _, d := range drives {
		name := fmt.Sprintf("%s:%d", node, d.Number)
		// Prometheus accepts only UTF-8, and firmware may report any bytes.
		labels := prometheus.Labels{"drive": name, "model": strings.ToValidUTF8(d.Model, "?"), "serial": strings.ToValidUTF8(d.Serial, "?")}
		f.emit(prometheus.GaugeValue, "localsnap_drive_info", "Model and serial number of a drive.", 1, labels)
		if d.Journal != nil {
			journalDeviceFigures(f, name, *d.Journal)
		}
		if d.Health == nil {
			continue
		}
		f.by("drive", name, "localsnap_drive_bad_sectors", "Bad sectors or media errors that a drive reports.", float64(d.Health.BadSectors))
		if wear := d.Health.Wear; wear != nil {
			f.by("drive", name, "localsnap_drive_wear_ratio", "Part of its rated endurance that a drive has used.", float64(*wear)/100)
		}
	}
}

func journalDeviceFigures(f figures, drive string, j inventory.Journal) {
	labels := prometheus.Labels{"drive": drive, "state": string(j.State)}
	for name, text := range map[string]string{"device": cmp.Or(j.Device, j.Dir), "model": j.Model, "serial": j.Serial} {
		labels[name] = strings.ToValidUTF8(text, "?")
	}
	f.emit(prometheus.GaugeValue, "localsnap_drive_journal_info", "Journal device of a drive, and its state.", 1, labels)
	if j.Health != nil && j.Health.Wear != nil {
		f.by("drive", drive, "localsnap_drive_journal_wear_ratio", "Part of its rated endurance that a drive's journal device has used.", float64(*j.Health.Wear)/100)
	}
}
