// Package advice holds the parts of error messages that recommend a flag of a command. Backup jobs and the Proxmox
// plugin get the same errors, but have no such flags, so they remove or replace these parts.
package advice

const (
	// Fill ends the refusal of a copy that would fit if it could fill a pool beyond the limit for its tenants.
	Fill = ", or lift that limit with --fill"
	// Gateway ends the error of a transfer that cannot reach its gateway.
	Gateway = ", or name another one with --gateway"
	// Overwrite ends the refusal to update a volume that has changed or is in service.
	Overwrite = "add --overwrite"
)
