package chunk

import "errors"

// Errors of the data plane. Stores and replicas return them, connections carry them as codes, and
// volumes use them to decide whether to retry.
var (
	// ErrInvalid means that the request is malformed. A retry cannot succeed.
	ErrInvalid = errors.New("invalid request")
	// ErrStaleEpoch means that the request was made for another configuration of the copyset. Fetch
	// the copyset map and retry.
	ErrStaleEpoch = errors.New("stale epoch")
	// ErrNotReady means that the copyset is temporarily unavailable, for example during
	// reconfiguration or recovery. Retry later.
	ErrNotReady = errors.New("copyset not ready")
	// ErrFenced means that the copyset has seen a larger [Token] for the volume: either the writer
	// has moved to the next sequence number, or a newer writer has replaced it.
	ErrFenced = errors.New("fenced by a larger token")
	// ErrNoSpace means that the store is too full for the request. Nothing was changed.
	ErrNoSpace = errors.New("no space left")
	// ErrDamaged means that stored data does not match its checksum, or that a store's journal or
	// metadata is corrupt. Corrupt data is never returned.
	ErrDamaged = errors.New("stored data is damaged")
	// ErrStopped means that the store or connection has been closed or has failed.
	ErrStopped = errors.New("stopped")
)
