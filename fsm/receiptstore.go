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

	"github.com/localsnap/localsnap/internal/phrase"
)

// Receipts have a bucket of their own, and use none of the shared indexes. Nearly every request adds one, so they
// must be cheap, and must not slow down the lookups of other records.
//
//	'r' | owner | u64 clock | receipt ID -> receiptRecord; from format 13 on also the message (see joinReceipt)
//	'w' | owner                          -> u64 weight of the owner's receipts, if not 0
//
// From format 14 on, the receipts of automatic keys have the prefixes 'a' and 'v' instead. birth.go has two
// more prefixes.
//
// The owner is a hash of the user's name. A receipt weighs 1, and 1 more for each full KiB of its record, so
// that the limit on the weight also bounds the memory. The message has a limit of its own.
const (
	bucketReceipts = "receipts"

	ownerLen = 16

	metaEvictedAt  = "evicted"    // the cluster clock at the last eviction of clients' receipts
	metaEvictedAge = "evictedAge" // the age of the youngest receipt that this eviction has dropped
)

const (
	receiptLife = uint64(time.Hour / time.Microsecond)
	maxReceipts = 100_000 // by weight, for each receiptClass

	// evictionBatch is the weight that an eviction frees below the limit. An eviction reads the weights of
	// all users, which would be too slow for each request.
	evictionBatch = 100
	// maxExpiredReceipts bounds the work of one Tick on one class. The next Tick continues.
	maxExpiredReceipts = 5000
)

// A receiptClass is a set of receipts with a limit of its own. A new receipt evicts only receipts of its class.
type receiptClass struct {
	receiptPrefix string
	weightPrefix  string
	droppedPrefix string
	metaWeight    string // names the weight of the whole class
}

var (
	// clientReceipts belong to the keys that clients have chosen.
	clientReceipts = receiptClass{receiptPrefix: "r", weightPrefix: "w", droppedPrefix: "d", metaWeight: "receipts"}
	// automaticReceipts belong to the keys that a load balancer or a follower has added.
	automaticReceipts = receiptClass{receiptPrefix: "a", weightPrefix: "v", droppedPrefix: "e", metaWeight: "automaticReceipts"}

	receiptClasses = []receiptClass{clientReceipts, automaticReceipts}
)

// automaticReceiptFormat is the first format with automaticReceipts.
const automaticReceiptFormat = 14

// receiptClassOf returns the class of a new receipt.
func (s *State) receiptClassOf(key RequestKey) receiptClass {
	if s.Format() >= automaticReceiptFormat && phrase.IsAutomaticKey(key.Key) {
		return automaticReceipts
	}
	return clientReceipts
}

// isReceiptKey tells the keys of receipts from the other keys of their bucket.
func isReceiptKey(key []byte) bool {
	return slices.ContainsFunc(receiptClasses, func(class receiptClass) bool {
		return bytes.HasPrefix(key, []byte(class.receiptPrefix))
	})
}

// A receiptID is a hash of a user's name and an idempotency key.
type receiptID [16]byte

func (k RequestKey) hashes() (owner string, id receiptID) {
	user := sha256.Sum256([]byte(k.User))
	both := sha256.Sum256(append(user[:], k.Key...))
	return string(user[:ownerLen]), receiptID(both[:])
}

func (class receiptClass) key(owner string, clock uint64, id receiptID) []byte {
	return []byte(class.receiptPrefix + owner + number(clock) + string(id[:]))
}

// splitReceiptKey parses the part of a receipt's key that follows the owner.
func splitReceiptKey(rest []byte) (clock uint64, id receiptID) {
	return fromNumber(rest), receiptID(rest[8:])
}

func receiptWeight(data []byte) int {
	record, _ := splitReceipt(data)
	return 1 + len(record)/1024
}

// storedReceipt returns the encoded receipt of a key, or nil.
func (s *State) storedReceipt(key RequestKey) []byte {
	owner, id := key.hashes()
	clock, known := s.receipts.find(id)
	if !known {
		return nil
	}

	// The key does not determine the class, because its receipt may be older than the upgrade to format 14.
	for _, class := range receiptClasses {
		if data := s.bucket(bucketReceipts).Get(class.key(owner, clock, id)); data != nil {
			return data
		}
	}
	return nil
}

// storeReceipt adds an encoded receipt. It evicts others first, so that it never evicts the new one.
func (s *State) storeReceipt(key RequestKey, clock uint64, data []byte) {
	class, weight := s.receiptClassOf(key), receiptWeight(data)
	if excess := int(s.meta(class.metaWeight)) + weight - maxReceipts; excess > 0 {
		s.evictReceipts(class, excess+evictionBatch, clock)
	}

	owner, id := key.hashes()
	must(s.bucket(bucketReceipts).Put(class.key(owner, clock, id), data))
	s.receipts.add(id, clock)
	s.addReceiptWeight(class, owner, weight)
	s.countReceipt(weight)
}

func (s *State) addReceiptWeight(class receiptClass, owner string, weight int) {
	s.setMeta(class.metaWeight, uint64(int(s.meta(class.metaWeight))+weight))

	receipts, key := s.bucket(bucketReceipts), []byte(class.weightPrefix+owner)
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
	return s.bucket(bucketReceipts).withPrefix([]byte(prefix))
}

// A receiptHolder is an owner with the weight of its receipts.
type receiptHolder struct {
	owner  string
	weight int
}

func (s *State) receiptHolders(class receiptClass) (holders []receiptHolder) {
	for owner, weight := range s.receiptEntries(class.weightPrefix) {
		holders = append(holders, receiptHolder{string(owner), int(fromNumber(weight))})
	}
	return holders
}

// A receiptCutoff selects the receipts that exceed neither a clock nor a number.
type receiptCutoff struct{ clock, number uint64 }

// dropReceipts deletes an owner's receipts within the cutoff, from the oldest on, until it has freed the wanted weight.
// It returns the freed weight, and the clock of the last deleted receipt.
func (s *State) dropReceipts(class receiptClass, owner string, wanted int, cutoff receiptCutoff) (freed int, newest uint64) {
	var dropped [][]byte
	var highest uint64
	for rest, data := range s.receiptEntries(class.receiptPrefix + owner) {
		clock, id := splitReceiptKey(rest)
		if freed >= wanted || clock > cutoff.clock {
			break
		}
		numbered := receiptNumber(data)
		if numbered > cutoff.number {
			continue // a later receipt may have a lower number, because requests overtake each other
		}

		dropped = append(dropped, class.key(owner, clock, id))
		s.receipts.remove(id)
		freed += receiptWeight(data)
		newest, highest = clock, max(highest, numbered)
	}
	if freed == 0 {
		return 0, 0
	}

	for _, key := range dropped { // a deletion would have invalidated the cursor above
		must(s.bucket(bucketReceipts).Delete(key))
	}
	s.addReceiptWeight(class, owner, -freed)
	s.recordDropped(class, owner, highest)
	return freed, newest
}

// expireReceipts deletes the receipts that have reached the end of their life.
func (s *State) expireReceipts() {
	for _, class := range receiptClasses {
		s.expireReceiptsOf(class)
	}
}

func (s *State) expireReceiptsOf(class receiptClass) {
	if s.meta(class.metaWeight) == 0 || s.Clock() < receiptLife {
		return
	}

	budget, cutoff := maxExpiredReceipts, receiptCutoff{clock: s.Clock() - receiptLife, number: math.MaxUint64}
	for _, holder := range s.receiptHolders(class) {
		freed, _ := s.dropReceipts(class, holder.owner, budget, cutoff)
		budget -= freed
	}
}

// evictReceipts frees a weight. It takes the oldest receipts of the users with the most, so that a busy user does not
// shorten the protection of the others.
func (s *State) evictReceipts(class receiptClass, wanted int, clock uint64) {
	holders := s.receiptHolders(class)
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
	cutoff := receiptCutoff{clock: math.MaxUint64, number: s.newestEvictable()}
	evict := func(holders []receiptHolder, ceiling int) {
		for _, holder := range holders {
			if wanted <= 0 {
				return
			}
			freed, newest := s.dropReceipts(class, holder.owner, min(wanted, holder.weight-ceiling), cutoff)
			youngest = max(youngest, newest)
			wanted -= freed
		}
	}
	evict(holders[:affected], ceiling)
	evict(holders, 0) // does something only if receipts above the ceiling were too new

	if class == clientReceipts {
		s.setMeta(metaEvictedAt, clock)
		s.setMeta(metaEvictedAge, clock-min(clock, youngest))
	}
}

// ReceiptRetention returns how long the state keeps the receipts of the busiest user. If the limit on their number
// has evicted some within the last hour, that is their age. Otherwise it is an hour, or 0 before format 12.
// From format 14 on, it considers only the keys that clients have chosen.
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

// receiptWeights checks that the recorded weights agree with the receipts.
func (c *checker) receiptWeights() {
	if c.Format() < receiptFormat {
		return
	}

	for _, class := range receiptClasses {
		c.receiptWeightsOf(class)
	}
}

func (c *checker) receiptWeightsOf(class receiptClass) {
	byOwner, total := map[string]int{}, 0
	for key, data := range c.receiptEntries(class.receiptPrefix) {
		byOwner[string(key[:ownerLen])] += receiptWeight(data)
		total += receiptWeight(data)
	}

	recorded := map[string]int{}
	for _, holder := range c.receiptHolders(class) {
		recorded[holder.owner] = holder.weight
	}
	if !maps.Equal(byOwner, recorded) || uint64(total) != c.meta(class.metaWeight) {
		c.fail("the recorded weights differ from the receipts, which weigh %d", total)
	}
}
