package fsm

import "sync"

// A receiptIndex finds the clock under which a receipt is stored. It exists only in memory, and is rebuilt when a
// state is loaded. Clients choose random keys, so an index in bbolt would rewrite a page for each request.
//
// Commands update the index before their transaction commits. Later commands therefore see it exactly, and a failed
// transaction stops the state machine. A concurrent view may miss a receipt that is just being dropped. It may also
// find a clock whose receipt it cannot see yet, so it must read the bucket too.
type receiptIndex struct {
	mu     sync.Mutex
	clocks map[receiptID]uint64
}

// indexReceipts returns a new index of the state's receipts.
func (s *State) indexReceipts() *receiptIndex {
	index := &receiptIndex{clocks: map[receiptID]uint64{}}
	if s.Format() < receiptFormat {
		return index
	}

	for _, class := range receiptClasses {
		for key := range s.receiptEntries(class.receiptPrefix) {
			clock, id := splitReceiptKey(key[ownerLen:])
			index.add(id, clock)
		}
	}
	return index
}

func (x *receiptIndex) find(id receiptID) (clock uint64, known bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	clock, known = x.clocks[id]
	return clock, known
}

func (x *receiptIndex) add(id receiptID, clock uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.clocks[id] = clock
}

// follow updates the index after an undo has restored or deleted the receipt that has a key in the bucket.
func (x *receiptIndex) follow(key []byte, restored bool) {
	const prefixLen = 1 // of a receiptClass
	clock, id := splitReceiptKey(key[prefixLen+ownerLen:])
	if restored {
		x.add(id, clock)
	} else {
		x.remove(id)
	}
}

func (x *receiptIndex) remove(id receiptID) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.clocks, id)
}
