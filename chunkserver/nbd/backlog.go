package nbd

import (
	"io"
	"time"

	"github.com/localsnap/localsnap/chunkserver/turn"
)

const (
	// minPause is the time in Paced.Pace from which a request counts as delayed by its rate limit.
	minPause = 50 * time.Microsecond
	// maxBatches bounds a backlog. Further input is dated to a later pause.
	maxBatches = 1024
)

// A backlog reads a connection, and dates the input that arrives while a rate limit pauses the reader.
//
// Only one request at a time waits in Paced.Pace. The others wait in the socket, which at a queue depth of 32 is 31
// times as long. So after each pause, the backlog records how much input the socket has gained. A read never crosses
// the end of such a batch, and the buffers above it read only when they lack input. A request has therefore arrived
// with the batch of the latest read, also with TLS.
//
// The wait of requests that do not fit in the socket is unknown, because the client still holds them.
type backlog struct {
	source io.Reader
	socket *turn.Socket // nil if the connection cannot report its unread input

	batches []batch   // unread, oldest first
	bytes   int       // in batches
	arrived time.Time // of the latest read's input; zero if no pause has delayed it
}

// A batch is the input that has arrived during one pause.
type batch struct {
	bytes   int
	arrived time.Time
}

func (b *backlog) Read(p []byte) (int, error) {
	if len(b.batches) == 0 {
		b.arrived = time.Time{}
		return b.source.Read(p)
	}

	oldest := &b.batches[0]
	n, err := b.source.Read(p[:min(len(p), oldest.bytes)])
	b.arrived = oldest.arrived
	b.bytes -= n
	oldest.bytes -= n
	if oldest.bytes == 0 {
		b.batches = b.batches[1:]
	}
	return n, err
}

// admit returns how long the rate limit has delayed the current request, which has waited in Paced.Pace since began.
func (b *backlog) admit(began time.Time) time.Duration {
	if pause := time.Since(began); pause >= minPause {
		b.addBatch(began.Add(pause / 2))
		if b.arrived.IsZero() {
			b.arrived = began
		}
	}

	if b.arrived.IsZero() {
		return 0
	}
	return time.Since(b.arrived)
}

// addBatch dates the socket's input that is in no batch yet.
func (b *backlog) addBatch(arrived time.Time) {
	if b.socket == nil || len(b.batches) == maxBatches {
		return
	}
	if gained := b.socket.Unread() - b.bytes; gained > 0 {
		b.batches = append(b.batches, batch{gained, arrived})
		b.bytes += gained
	}
}
