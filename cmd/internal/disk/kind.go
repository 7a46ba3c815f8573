package disk

// A kind says what becomes of a disk's content. The record stores it as four flags, which older versions read too.
type kind int

const (
	// ordinary content outlives its disk.
	ordinary kind = iota
	// disposableClone is a clone that its user has created with an expiry.
	disposableClone
	// expiringCopy stands in for a snapshot. The disk's relay renews it, and it ends with the disk.
	expiringCopy
	// unconfirmedCopy is an expiringCopy that the cluster has not reported as disposable. A user may have kept it.
	unconfirmedCopy
	// jobCopy is the private copy of a job. A job's disk also has this kind until it has adopted its reservation.
	jobCopy
	// draft is the disk of a job that may save.
	draft
)

func (d Disk) kind() kind {
	switch {
	case d.Draft:
		return draft
	case d.Job:
		return jobCopy
	case d.Private && d.Disposable:
		return expiringCopy
	case d.Private:
		return unconfirmedCopy
	case d.Disposable:
		return disposableClone
	}
	return ordinary
}

// isJob reports whether the disk belongs to a job, whose reservation it adopts and never replaces.
func (k kind) isJob() bool { return k == jobCopy || k == draft }

// isDisposable reports whether the content is known to be meant for discarding.
func (k kind) isDisposable() bool { return k != ordinary && k != unconfirmedCopy }

// isPrivate reports whether the volume ends with the disk.
func (k kind) isPrivate() bool { return k == jobCopy || k.isRenewedByRelay() }

func (k kind) isRenewedByRelay() bool { return k == expiringCopy || k == unconfirmedCopy }

// isTemporaryCopy reports whether Detach deletes the disk's volume.
func (d Disk) isTemporaryCopy() bool { return d.Copy != "" || d.kind().isPrivate() }
