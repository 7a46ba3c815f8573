package nbd

import "context"

// Exports is the set of devices that a server offers. Its methods are called concurrently.
type Exports interface {
	// List returns the names of the exports that the client may see.
	List(ctx context.Context) ([]string, error)

	// Stat describes an export without opening it.
	// The error is ErrUnknownExport if there is none of that name.
	Stat(ctx context.Context, name string) (Info, error)

	// Open opens a device for one connection. ctx ends when Open returns. Clients spread their
	// requests over several connections, so all devices of one name must see each other's writes
	// immediately. The client receives an error's text, with a reply type that reflects
	// ErrUnknownExport, ErrBusy or ErrShutdown.
	Open(ctx context.Context, name string) (Device, error)
}

// Info describes an export.
type Info struct {
	Size     int64 // in bytes
	ReadOnly bool
	Single   bool // serves one connection at a time, so multi-conn is not advertised
	NoStatus bool // offers no metadata context, not even base:allocation; only the result of Stat counts
}

// Device is an open export. Except for Close, its methods are called concurrently, with nonempty
// ranges within Size, and must return soon after ctx ends. An error that wraps one of this
// package's is sent with the matching error number, and any other as EIO.
type Device interface {
	// Info describes the device. It does not change while it is open.
	Info() Info

	// Life returns a context that ends, with a cause, when the device becomes permanently
	// unusable. The server then closes the connection.
	Life() context.Context

	// Read returns the n bytes at off, in memory from package buffer. The server recycles that
	// after sending it.
	Read(ctx context.Context, off, n int64) ([]byte, error)

	// WriteAt stores p at off. It must not modify or retain p.
	WriteAt(ctx context.Context, p []byte, off int64) error

	// Flush makes all completed changes durable, including those made through other devices of
	// the same export.
	Flush(ctx context.Context) error

	// Discard trims n bytes at off. Their content is undefined until they are written again.
	Discard(ctx context.Context, off, n int64) error

	// Zero makes n bytes at off read as zeroes, faster than writing them. With punch it may free
	// their space; without, a later write to them must not fail for lack of space.
	Zero(ctx context.Context, off, n int64, punch bool) error

	// Extents describes n bytes at off, in order and without gaps.
	// It may stop early, after at least one extent. The caller uses only the first limit extents.
	// QEMU asks for one at a time, so a device that ignores the limit takes quadratic time for a scan.
	Extents(ctx context.Context, off, n int64, limit int) ([]Extent, error)

	// Close is called after every other call has returned. done reports that the client
	// disconnected cleanly, with DISC.
	Close(done bool) error
}

// Prompt is a Device with asynchronous reads and writes. A Start method returns false, with no
// effect, if it would have to block. Otherwise it calls done once with the result, possibly before
// it returns. Neither may block. A completed StartWrite is durable without a Flush. Requests may
// be deferred to the end of the caller's turn (see package turn).
type Prompt interface {
	StartRead(ctx context.Context, off, n int64, done func([]byte, error)) bool
	StartWrite(ctx context.Context, p []byte, off int64, done func(error)) bool
}

// Durable is a Prompt whose completed changes are all durable, so that Flush only checks its state.
type Durable interface {
	// Flushed reports, without blocking, that a Flush would succeed at once.
	Flushed() bool
}

// Paced is a Device with a rate limit.
type Paced interface {
	// Pace waits until the limit admits a request with n bytes of data. Meanwhile the server
	// reads nothing from the connection, and the request holds no buffer.
	Pace(ctx context.Context, n int64) error
}

// Extent is a run of bytes with the same allocation status.
type Extent struct {
	Length int64 // in bytes, at least 1
	Hole   bool  // takes no space
	Zero   bool  // reads as zeroes
}
