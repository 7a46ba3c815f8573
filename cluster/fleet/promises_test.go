package fleet_test

import (
	"fmt"
	"time"
)

// A promise is a sentence that holds in every schedule.
type promise string

const (
	durable  promise = "what was answered is read again, in every copy in the end"
	equal    promise = "a resynced replica is identical to the primary's"
	serving  promise = "writes go on within resumed if two members that have everything are there, and when all trouble is over"
	unhurt   promise = "no write waits for the disk of a lagging third member"
	admitted promise = "no write is rejected because a third member is full, unless it is on the second machine"
	shared   promise = "no chunkserver has two more primaries than one that could take one over"
	patient  promise = "no replica is added while one of three members is expected back"
	fenced   promise = "what a lost writer has sent changes nothing when there is another one"
	frozen   promise = "a snapshot stays what it was, for its clones, and for a volume that is rolled back"
	freed    promise = "what was deleted is free within complete after all trouble"
	whole    promise = "every copyset has all its copies within complete after all trouble"
	apart    promise = "they are on as many machines and zones as there are"
	calm     promise = "nothing moves any more then, and before that not again and again"
	known    promise = "the leader says how chunkservers are"
	counted  promise = "a restore waits for no chunkserver but those that were counted"
	timed    promise = "the state's clock, by which deleted volumes expire, is no faster than time, whatever leaders' clocks show"
	spared   promise = "a chunkserver that lagged repeatedly does not become a primary just for balance"
	relieved promise = "the last copy in sync frees space, and a member that has room for the second one gets it"
	shed     promise = "an out replica on a full disk frees the blocks that the primary has freed"
	purged   promise = "space is freed also while members are resynced"
	rested   promise = "a copy on a disk that was full a moment ago is left alone, unless writes wait for it"
	repeated promise = "what a chunkserver has not confirmed, it is told again"
	guarded  promise = "the guard vetoes no step of the planner"
	accepted promise = "the metadata servers accept what leaders decide"
)

const (
	// resumed is how long writes may wait when all trouble is over, or if two members that
	// have everything have been there for so long.
	resumed = 20 * time.Second
	// sluggish is the latency at which a disk clearly lags.
	sluggish = 5 * time.Second
	// complete is when all copies have to be there: who has failed to keep up rests before.
	complete = 15 * time.Minute
	// forgiven is the time after which every backoff has expired.
	forgiven = 80 * time.Minute
	// settled is for how long nothing may move then.
	settled = time.Minute
	// most is how many configurations a copyset may get within ten seconds.
	most = 60
	// steady is in how much time it may get mostSteady.
	steady     = 10 * time.Minute
	mostSteady = 100
)

// A violation tells how a promise was broken.
type violation struct {
	promise promise
	how     string
}

func (v violation) Error() string { return fmt.Sprintf("%s\nbroken: %s", v.how, v.promise) }

// fail ends a schedule that has broken a promise.
func (w *world) fail(p promise, format string, args ...any) {
	v := violation{p, fmt.Sprintf(format, args...)}
	w.logf("VIOLATION: %v", v)
	panic(v)
}
