package fsm

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"iter"
	"maps"
	"math"
	"slices"
	"time"
)

// Receipts have a bucket of their own, and use none of the shared indexes. Nearly every request adds one, so they
// must be cheap, and must not slow down the lookups of other records.
//
//	'r' | owner | idempotency key             -> receiptRecord as JSON
//	't' | owner | u64 clock | idempotency key -> u64 weight of the receipt
//	'w' | owner                               -> u64 weight of the owner's receipts, if not 0
//
// The owner is a hash of the user's name. A receipt weighs 1, and 1 more for each full KiB, so that the limit on
// the weight also bounds the memory.
const (
	bucketReceipts = "receipts"

	prefixReceipt = "r"
	prefixByTime  = "t"
	prefixWeight  = "w"
	ownerLen      = 16

	metaReceipts   = "receipts"   // the weight of all receipts
	metaEvictedAt  = "evicted"    // the cluster clock at the last eviction
	metaEvictedAge = "evictedAge" // the age of the youngest receipt that this eviction has dropped
)

const (
	receiptLife = uint64(time.Hour / time.Microsecond)
	maxReceipts = 100_000 // by weight

	// evictionBatch is the weight that an eviction frees below the limit. An eviction reads the weights of
	// all users, which would be too slow for each request.
	evictionBatch = 100
	// maxExpiredReceipts bounds the work of one Tick. The next Tick continues.
	maxExpiredReceipts = 5000
)

func receiptOwner(user string) string {
	sum := sha256.Sum256([]byte(user))
	return string(sum[:ownerLen])
}

func receiptWeight(data []byte) int { return 1 + len(data)/1024 }

// storedReceipt returns the encoded receipt of a key, or nil.
func (s *State) storedReceipt(key RequestKey) []byte {
	return s.bucket(bucketReceipts).Get([]byte(prefixReceipt + receiptOwner(key.User) + key.Key))
}

// storeReceipt adds an encoded receipt. It evicts others first, so that it never evicts the new one.
func (s *State) storeReceipt(key RequestKey, clock uint64, data []byte) {
	owner, weight := receiptOwner(key.User), receiptWeight(data)
	if excess := int(s.meta(metaReceipts)) + weight - maxReceipts; excess > 0 {
		s.evictReceipts(excess+evictionBatch, clock)
	}

	receipts := s.bucket(bucketReceipts)
	must(receipts.Put([]byte(prefixReceipt+owner+key.Key), data))
	must(receipts.Put([]byte(prefixByTime+owner+number(clock)+key.Key), []byte(number(uint64(weight)))))
	s.addReceiptWeight(owner, weight)
}

func (s *State) addReceiptWeight(owner string, weight int) {
	s.setMeta(metaReceipts, uint64(int(s.meta(metaReceipts))+weight))

	receipts, key := s.bucket(bucketReceipts), []byte(prefixWeight+owner)
	if data := receipts.Get(key); data != nil {
		weight += int(fromNumber(data))
	}
	if weight == 0 {
		must(receipts.Delete(key))
		return
	}
	must(receipts.Put(key, []byte(number(uint64(weight)))))
}

// receiptEntries iterates over the entries of the bucket that have a prefix. It removes the prefix from their keys.
func (s *State) receiptEntries(prefix string) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		first, c := []byte(prefix), s.bucket(bucketReceipts).cursor()
		key, value := c.Seek(first)
		for bytes.HasPrefix(key, first) && yield(key[len(first):], value) {
			key, value = c.Next()
		}
	}
}

// A receiptHolder is an owner with the weight of its receipts.
type receiptHolder struct {
	owner  string
	weight int
}

func (s *State) receiptHolders() (holders []receiptHolder) {
	for owner, weight := range s.receiptEntries(prefixWeight) {
		holders = append(holders, receiptHolder{string(owner), int(fromNumber(weight))})
	}
	return holders
}

// dropReceipts deletes an owner's receipts from the oldest on. It stops when it has freed the wanted weight, or at a
// receipt that is newer than the cutoff. It returns the freed weight, and the clock of the last deleted receipt.
func (s *State) dropReceipts(owner string, wanted int, cutoff uint64) (freed int, newest uint64) {
	var dropped []string // each is a clock and an idempotency key
	for entry, weight := range s.receiptEntries(prefixByTime + owner) {
		if freed >= wanted || fromNumber(entry) > cutoff {
			break
		}
		dropped = append(dropped, string(entry))
		freed += int(fromNumber(weight))
		newest = fromNumber(entry)
	}
	if freed == 0 {
		return 0, 0
	}

	receipts := s.bucket(bucketReceipts)
	for _, entry := range dropped {
		must(receipts.Delete([]byte(prefixByTime + owner + entry)))
		must(receipts.Delete([]byte(prefixReceipt + owner + entry[8:])))
	}
	s.addReceiptWeight(owner, -freed)
	return freed, newest
}

// expireReceipts deletes the receipts that have reached the end of their life.
func (s *State) expireReceipts() {
	if s.meta(metaReceipts) == 0 || s.Clock() < receiptLife {
		return
	}

	budget, cutoff := maxExpiredReceipts, s.Clock()-receiptLife
	for _, holder := range s.receiptHolders() {
		freed, _ := s.dropReceipts(holder.owner, budget, cutoff)
		budget -= freed
	}
}

// evictReceipts frees a weight. It takes the oldest receipts of the users with the most, so that a busy user does not
// shorten the protection of the others.
func (s *State) evictReceipts(wanted int, clock uint64) {
	holders := s.receiptHolders()
	slices.SortStableFunc(holders, func(a, b receiptHolder) int { return cmp.Compare(b.weight, a.weight) })

	// Lower a ceiling until the weight above it is enough.
	ceiling, above, affected := holders[0].weight, 0, 0
	for above < wanted {
		for affected < len(holders) && holders[affected].weight >= ceiling {
			affected++
		}
		ceiling--
		above += affected
	}

	var youngest uint64
	for _, holder := range holders[:affected] {
		freed, newest := s.dropReceipts(holder.owner, min(wanted, holder.weight-ceiling), math.MaxUint64)
		youngest = max(youngest, newest)
		wanted -= freed
		if wanted <= 0 {
			break
		}
	}
	s.setMeta(metaEvictedAt, clock)
	s.setMeta(metaEvictedAge, clock-min(clock, youngest))
}

// ReceiptRetention returns how long the state keeps the receipts of the busiest user. If the limit on their number
// has evicted some within the last hour, that is their age. Otherwise it is an hour, or 0 before format 12.
func (s *State) ReceiptRetention() time.Duration {
	if s.Format() < receiptFormat {
		return 0
	}

	age, evicted := receiptLife, s.meta(metaEvictedAt)
	if recent := evicted != 0 && s.Clock() < evicted+receiptLife; recent {
		age = min(age, s.meta(metaEvictedAge))
	}
	return time.Duration(age) * time.Microsecond
}

// receipts checks that the receipts agree with their order by time, and with the weights.
func (c *checker) receipts() {
	if c.Format() < receiptFormat {
		return
	}

	weights, byOwner, total := map[string]int{}, map[string]int{}, 0
	for key, data := range c.receiptEntries(prefixReceipt) {
		weight := receiptWeight(data)
		weights[string(key)] = weight
		byOwner[string(key[:ownerLen])] += weight
		total += weight
	}

	ordered := map[string]int{}
	for key, weight := range c.receiptEntries(prefixByTime) {
		ordered[string(key[:ownerLen])+string(key[ownerLen+8:])] += int(fromNumber(weight))
	}
	if !maps.Equal(weights, ordered) {
		c.fail("the %d receipts differ from the %d in the order by time", len(weights), len(ordered))
	}

	recorded := map[string]int{}
	for _, holder := range c.receiptHolders() {
		recorded[holder.owner] = holder.weight
	}
	if !maps.Equal(byOwner, recorded) || uint64(total) != c.meta(metaReceipts) {
		c.fail("the recorded weights differ from the receipts, which weigh %d", total)
	}
}
