package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/awake"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// A duty is background work that the leader repeats until its term ends. Its passes never overlap.
type duty struct {
	name string

	// period is the time from the start of one pass to that of the next. A slow pass does not stretch it.
	period time.Duration
	// wakeup, if not nil, starts a pass early.
	wakeup <-chan struct{}
	// pause, if not nil, replaces period after each pass. It gets the duration of that pass, and returns the time from
	// its end to the next pass.
	pause func(took time.Duration) time.Duration

	// harmless lets the duty run before a restore of the metadata is accepted. It must change neither the data of a volume
	// nor a liveness record.
	harmless bool

	pass func(context.Context) error
}

// errNotDue is the result of a pass that has found it too early to do anything. It counts as no pass.
var errNotDue = errors.New("the duty is not due")

// duties lists all background work of a term. A failover waits for the first three and for expire_leases, so those
// must never get a pause.
func (l *leader) duties() []duty {
	const often = timebudget.DriveHeartbeat
	return []duty{
		{name: "stay_awake", period: awake.Beat, wakeup: l.onChange(), pass: l.stayAwake, harmless: true},
		{name: "reconcile_copysets", period: often, wakeup: l.onChange(), pass: l.reconciler.reconcile, harmless: true},
		{name: "probe_lost_drives", period: often, wakeup: l.onChange(), pass: l.chunkservers.probeLost, harmless: true},
		{name: "advance_clock", period: time.Second, wakeup: l.onChange(), pass: l.reconciler.tick, harmless: true},
		{name: "record_positions", period: fleet.RecordPeriod, wakeup: l.onChange(), pass: l.reconciler.recordPositions, harmless: true},
		{name: "grow_pools", period: growPeriod, wakeup: l.onChange(), pass: l.reconciler.grow},
		{name: "expire_leases", period: timebudget.LeaseReview, wakeup: l.onChange(), pass: l.gateways.expire, harmless: true},
		{name: "expire_recycle_bin", period: time.Second, wakeup: l.onChange(), pass: l.scheduler.expireTrash},
		{name: "delete_users", period: time.Second, wakeup: l.onChange(), pass: l.scheduler.advanceUserDeletion},
		{name: "check_background_steps", period: time.Second, pass: l.scheduler.checkSteps, harmless: true},
		{name: "sweep", period: time.Second, wakeup: l.onChange(), pass: l.scheduler.sweep},
		{name: "start_scheduled_snapshots", period: time.Second, wakeup: l.schedules.wakeup, pass: l.schedules.begin},
		{name: "prune_removed_schedules", period: time.Second, pass: l.scheduler.pruneUnscheduled},
		{name: "start_flattens", period: time.Second, wakeup: l.flattens.wakeup, pass: l.flattens.begin},
		{name: "start_purges", period: time.Second, wakeup: l.purges.wakeup, pass: l.purges.begin},
		{name: "finish_moves", period: time.Second, wakeup: l.moves.wakeup, pass: l.moves.begin},
		{name: "measure_space", period: spacePeriod, wakeup: l.spaces.wanted, pause: l.spaces.pause, pass: l.spaces.measure, harmless: true},
		{name: "fence_dead_ids", period: rangeFencePause, pause: l.chunkJobs.rangeFences.pause, pass: l.chunkJobs.fenceIfDue},
		{name: "verify_restored_volumes", period: time.Second, wakeup: l.onChange(), pass: l.chunkJobs.verifyRestored, harmless: true},
		{name: "fence_restored_volumes", period: time.Second, wakeup: l.onChange(), pass: l.gateways.fenceRestored, harmless: true},
		{name: "continue_node_jobs", period: idlePeriod, wakeup: l.nodes.started, pause: l.nodes.pause, pass: l.nodes.continueJobs, harmless: true},
		{name: "find_plain_text", period: plainTextPeriod, pause: l.plainTexts.pause, pass: l.plainTexts.search, harmless: true},
		{name: "note_election", period: time.Second, pass: l.election.record, harmless: true},
	}
}

// perform runs the passes of a duty until the term ends.
func (t *term) perform(d duty) {
	tick := time.NewTicker(d.period)
	defer tick.Stop()

	for t.ctx.Err() == nil {
		began := time.Now()
		err := errNotDue
		if d.harmless || t.checkAccepted() == nil {
			err = d.pass(t.ctx)
		}
		took := time.Since(began)

		counts := t.ctx.Err() == nil && !errors.Is(err, errNotDue)
		if counts {
			t.record.add(d.name, began, took, err)
		}
		if counts && err != nil {
			t.log.Debug("background task failed, retrying", "duty", d.name, "err", err)
		}

		if d.pause != nil {
			tick.Reset(max(d.pause(took), time.Nanosecond))
		}
		select {
		case <-t.ctx.Done():
		case <-d.wakeup:
		case <-tick.C:
		}
	}
}

// A dutyRecord counts the passes of a term's duties.
type dutyRecord struct {
	mu     sync.Mutex
	duties []inventory.Duty // in the order of their first passes
}

func (r *dutyRecord) add(name string, began time.Time, took time.Duration, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.IndexFunc(r.duties, func(d inventory.Duty) bool { return d.Name == name })
	if i < 0 {
		i = len(r.duties)
		r.duties = append(r.duties, inventory.Duty{Name: name})
	}

	d := &r.duties[i]
	d.Passes++
	d.Busy += took
	if err != nil {
		d.Failures++
	}

	// While a drive is down, some duties fail until it returns. That fault is reported as the drive's.
	ownFault := err != nil && !errors.Is(err, wire.ErrUnavailable)
	switch {
	case !ownFault:
		d.FailingSince, d.Err = time.Time{}, nil
	case d.Err == nil:
		d.FailingSince, d.Err = began, err
	default:
		d.Err = err
	}
}

// Duties describes the background work of the present term. It fails unless this server is the leader.
func (c *Coordinator) Duties() ([]inventory.Duty, error) {
	l, err := c.current()
	if err != nil {
		return nil, err
	}

	l.record.mu.Lock()
	defer l.record.mu.Unlock()
	return slices.Clone(l.record.duties), nil
}
