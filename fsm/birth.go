package fsm

import (
	"bytes"
	"strconv"
)

// The comment of package api explains births. Users lose their receipts at different ages, so the state remembers the
// highest dropped number for each user and receiptClass:
//
//	'd' or 'e' | the first droppedOwnerLen bytes of the owner -> u64 number
const (
	birthFormat = 15

	// droppedOwnerLen bounds the remembered numbers, which must outlive the receipts and their users. Users who share
	// a number lose no protection.
	droppedOwnerLen = 2

	// minReceiptsKept is the weight of the newest receipts, which no eviction drops. Among very many users, an
	// eviction could otherwise drop a receipt of a moment ago, and the state would refuse that user's next request.
	minReceiptsKept = maxReceipts / 10

	metaNumberedReceipts = "numberedReceipts" // the weight of all receipts that have had a number
	metaDroppedReceipt   = "droppedReceipt"   // the highest number among the dropped receipts of all users
)

// ReceiptNumbers returns the number that the next receipt will get, and the highest number that the state has
// dropped. The former is a birth for [Once]. Both are 0 before format 15.
func (s *State) ReceiptNumbers() (next, dropped uint64) {
	return s.nextReceiptNumber(), s.meta(metaDroppedReceipt)
}

func (s *State) nextReceiptNumber() uint64 {
	if s.Format() < birthFormat {
		return 0
	}
	return s.meta(metaNumberedReceipts) + 1
}

// countReceipt advances the next number past a new receipt. A receipt uses as many numbers as it weighs.
func (s *State) countReceipt(weight int) {
	if s.Format() >= birthFormat {
		s.setMeta(metaNumberedReceipts, s.meta(metaNumberedReceipts)+uint64(weight))
	}
}

// newestEvictable returns the highest number that an eviction may drop.
func (s *State) newestEvictable() uint64 {
	numbered := s.meta(metaNumberedReceipts)
	return numbered - min(numbered, minReceiptsKept)
}

func (class receiptClass) droppedKey(owner string) []byte {
	return []byte(class.droppedPrefix + owner[:droppedOwnerLen])
}

// highestDropped returns a number that none of an owner's dropped receipts exceeds.
func (s *State) highestDropped(class receiptClass, owner string) uint64 {
	if data := s.bucket(bucketReceipts).Get(class.droppedKey(owner)); data != nil {
		return fromNumber(data)
	}
	return 0
}

// recordDropped remembers the number of a receipt that an owner has lost.
func (s *State) recordDropped(class receiptClass, owner string, dropped uint64) {
	if dropped > s.highestDropped(class, owner) {
		must(s.bucket(bucketReceipts).Put(class.droppedKey(owner), []byte(number(dropped))))
	}
	if dropped > s.meta(metaDroppedReceipt) {
		s.setMeta(metaDroppedReceipt, dropped)
	}
}

// mayHaveLostReceipt reports whether the state may have dropped the receipt of another copy of c.
func (s *State) mayHaveLostReceipt(c Once) bool {
	if c.Birth == 0 || c.Birth > s.meta(metaDroppedReceipt) {
		return false
	}
	owner, _ := c.hashes()
	return c.Birth <= s.highestDropped(s.receiptClassOf(c.RequestKey), owner)
}

// receiptNumber returns the number of a stored receipt, or 0 if it has none. A busy cluster drops a receipt for each
// request, so this reads only the first field of JSON, which is slow to decode.
func receiptNumber(data []byte) uint64 {
	if isBinary(data) {
		record, _ := splitReceipt(data)
		return parse[receiptRecord](record).Number
	}

	rest, numbered := bytes.CutPrefix(data, []byte(`{"Number":`))
	if !numbered {
		return 0
	}

	digits, _, _ := bytes.Cut(rest, []byte(","))
	n, err := strconv.ParseUint(string(digits), 10, 64)
	must(err)
	return n
}

// receiptNumbers checks that the state accepts the birth of a new request.
func (c *checker) receiptNumbers() {
	next, dropped := c.ReceiptNumbers()
	if dropped != 0 && dropped >= next {
		c.fail("receipt %d was dropped, but the next one has the number %d", dropped, next)
	}
}
