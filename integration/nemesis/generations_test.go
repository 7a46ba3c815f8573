package nemesis

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

var generations = flag.Int("generations", 30, "how many images the jobs of TestJobGenerations save")

// runnerFlags has the kind of job for each of the concurrent runners.
var runnerFlags = []string{"--save", "--save", "--save", "--try-save", "--try-save", "", "", ""}

// jobFaults are the ways in which the shell function strike hits a job.
var jobFaults = []string{"cancel", "job", "relay", "runner"}

// generationsForAllFaults is the length of a run in which each fault is bound to occur.
const generationsForAllFaults = 100

// imageJournal is the size of the image's journal, which takes space as the jobs write to it.
const imageJournal = 4 << 20

// Eight runners use and save one image volume through a balancer, while jobs, relays, runners and leaders are killed.
// All but one write locally. TestKernel runs a short form with -guest.
func TestJobGenerations(t *testing.T) {
	needLong(t)
	r := &runners{outsider: startRunner(t), random: rand.New(rand.NewPCG(*seed, 0))}
	r.putFile("generations", r.readFile("testdata/generations.sh"))
	r.sh(". ./generations && need_fuse && seed")

	r.runUntil(min(20, *generations/2))
	early := r.measure()
	r.runUntil(*generations)
	late := r.measure()
	t.Logf("early: %+v; late: %+v", early, late)

	r.checkJobs()
	r.sh("eventually clean && ! find $LOCALSNAP_DISKS -name '*disk.json' | grep .", "! grep 'does not write locally' trace/*.said")
	if late.space > early.space*5/4+imageJournal {
		t.Errorf("the volume has grown from %d to %d bytes", early.space, late.space)
	}
	// The limit allows for a busy machine. A chain of clones or snapshots would exceed it.
	if late.job > 3*early.job {
		t.Errorf("a job has slowed down from %v to %v", early.job, late.job)
	}
}

// runners are those of testdata/generations.sh.
type runners struct {
	*outsider
	random *rand.Rand
	probes int // the number of jobs that measure has run
}

// runUntil runs jobs and causes faults, until the image has reached a generation.
func (r *runners) runUntil(generation int) {
	for i, flags := range runnerFlags {
		r.sh(fmt.Sprintf("start_runner r%d %s", i, flags))
	}

	// The jobs' progress paces the faults, so that a slow machine gets no more of them.
	for reached := 0; reached < generation; {
		before := reached
		polltest.AwaitWithin(r.t, 15*patient, "the next generation", func() bool {
			time.Sleep(time.Duration(r.random.Int64N(int64(2 * time.Second))))
			reached = r.number("ls trace | sed -n s/^seen-//p | sort -n | tail -1 | grep . || echo 0")
			return reached > before
		})
		r.causeFault()
	}

	r.sh("stop_runners")
	for i := range runnerFlags { // the next job removes what a killed runner has left
		r.probe(fmt.Sprint("r", i))
	}
}

func (r *runners) causeFault() {
	faults := slices.Concat(jobFaults, jobFaults, []string{"leader"})
	fault := faults[r.random.IntN(len(faults))]
	if fault != "leader" {
		r.sh(fmt.Sprintf("strike r%d %s", r.random.IntN(len(runnerFlags)), fault))
		return
	}

	r.awaitServers()
	leader := r.leader()
	r.t.Log("killing the leader", leader.name)
	leader.kill()
	r.leader()
	leader.start()
}

// probe runs one job with a private copy, and returns its duration.
func (r *runners) probe(runner string) time.Duration {
	r.probes++
	began := time.Now()
	r.sh(fmt.Sprintf("one_job %s probe-%d", runner, r.probes))
	return time.Since(began)
}

// number returns the number that a command prints.
func (r *runners) number(command string) int {
	n, err := strconv.Atoi(strings.Join(r.output(command), ""))
	must(r.t, err)
	return n
}

// cost is what the volume and a job take while nothing else runs.
type cost struct {
	space uint64
	job   time.Duration // the shortest of several
}

func (r *runners) measure() (c cost) {
	r.awaitServers()
	c.job = slices.Min([]time.Duration{r.probe("r0"), r.probe("r0"), r.probe("r0"), r.probe("r0"), r.probe("r0")})

	// A save resets the workspace. The volume then has the first image and the last three.
	r.probes++
	r.sh(fmt.Sprintf("one_job r0 probe-%d --save", r.probes), "pruned() { [ $(images /image) -le 4 ]; }; eventually pruned")
	since := time.Now()
	polltest.AwaitWithin(r.t, 3*patient, "the space to be measured", func() bool {
		reply, err := r.api.ListFile(r.t.Context(), client.ListFileRequest{User: user, File: "/image"})
		must(r.t, err)
		space := reply.FileInfos[0].Space
		if space == nil || time.Duration(space.Age)*time.Microsecond > time.Since(since) {
			return false
		}
		c.space = space.Used
		return true
	})
	return c
}

// A tracedJob is a line of the shell function report.
type tracedJob struct {
	id         string
	status     int
	generation int    // that it has seen; -1 if it has not got that far
	author     string // of that generation
	saves      int
	fault      string
}

// checkJobs checks that the generations form one line of saves, and that only a job that was hit has failed.
func (r *runners) checkJobs() {
	t := r.t
	jobs, faults := make(map[string]tracedJob), make(map[string]int)
	for _, line := range r.output("report") {
		var j tracedJob
		_, err := fmt.Sscanf(line, "job %s %d %d %s %d %s", &j.id, &j.status, &j.generation, &j.author, &j.saves, &j.fault)
		must(t, err)
		jobs[j.id] = j
		faults[j.fault]++
	}
	t.Logf("%d jobs: %v", len(jobs), faults)
	for _, fault := range jobFaults {
		if faults[fault] == 0 && *generations >= generationsForAllFaults {
			t.Errorf("the fault %q has hit no job", fault)
		}
	}

	authors := map[int]string{0: "seed"}
	attribute := func(generation int, author string) {
		if known, ok := authors[generation]; ok && known != author {
			t.Errorf("generation %d is from both %s and %s", generation, known, author)
		}
		authors[generation] = author
	}
	for _, j := range jobs {
		// A canceled job keeps its disk until it has ended, so only its own check can give it status 1.
		failedAlone := j.status != 0 && j.fault == "alone"
		foundMixture := j.status == 1 && j.fault == "cancel"
		if failedAlone || foundMixture {
			t.Errorf("job %+v has failed: %s", j, r.output("cat trace/"+j.id+".said"))
		}
		if j.saves > 0 {
			attribute(j.generation+1, j.id)
		}
		if j.generation <= 0 {
			continue
		}

		attribute(j.generation, j.author)
		author := jobs[j.author]
		maySave := author.saves > 0 || author.fault != "alone" // a killed job may have saved without saying so
		if !maySave || author.generation != j.generation-1 {
			t.Errorf("job %s has seen generation %d, whose author is %+v", j.id, j.generation, author)
		}
	}
	if len(authors) <= *generations {
		t.Errorf("the jobs have saved only %d generations", len(authors)-1)
	}
}
