package cluster

// DamageError means that a file of the member is corrupt or lost, or that its disk fails or hangs.
// The member cannot repair that by itself. A full disk is not such an error.
type DamageError struct {
	Path string // the file or directory
	Err  error  // the fault; its text names the file
}

func (e *DamageError) Error() string { return e.Err.Error() + "; " + logDamaged }
func (e *DamageError) Unwrap() error { return e.Err }
