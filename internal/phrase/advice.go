// Package phrase has the texts on which servers and clients of all versions agree, because one side recognizes what
// the other has written.
package phrase

// These parts of error messages recommend a flag of a command. Backup jobs and the Proxmox plugin get the same errors,
// but have no such flags, so they remove or replace these parts. Commands, jobs and doctor share the messages about
// repositories.

const (
	// Fill ends the refusal of a copy that would fit if it could fill a pool beyond the limit for its tenants.
	Fill = ", or lift that limit with --fill"
	// Gateway ends the error of a transfer that cannot reach its gateway.
	Gateway = ", or name another one with --gateway. If this machine has none, run the command on a node"
	// Overwrite ends the refusal to update a volume that has changed or is in service.
	Overwrite = "add --overwrite"
)

const (
	// Vanished is part of the error of a backup run that misses recorded manifests. Doctor recognizes that fault by
	// this text, also from runners of other versions, so it cannot change.
	Vanished = "manifests of backups have vanished"
	// ObjectLock is the warning about a bucket with a default retention.
	ObjectLock = "the bucket's Object Lock does not protect recent backups, because they reuse objects whose locks end earlier: " +
		"rely on versioning, with credentials that cannot delete versions"
)

// These end the refusal to delete a volume with snapshots or clones. One code covers all cases, so commands choose their
// advice by these texts, which cannot change.
const (
	// HasClones means that only clones are in the way. Their snapshots are deleted or hidden.
	HasClones = " has clones that are not flattened"
	// AlsoInUse means that a disk or an NBD client is in the way too.
	AlsoInUse = ", and is in use"
)

// TooDeep ends the refusal of a clone whose chain would be too long. Its code has other causes too, so the CSI driver
// recognizes it by this text, which cannot change.
const TooDeep = " deep: flatten it first"

// Adopted follows the path in the warning that a request has made a disposable clone an ordinary one.
const Adopted = " is no longer disposable"
