package phrase

// The API recognizes the reservations of backups, restores and imports by their texts.
// The transfers of released versions write them too, so they cannot change.

// The prefixes of a reservation's Device or Purpose.
const (
	BackupDevice = "backup "
	Restore      = "the restore of "
	Import       = "the import of "
)

// BackupHold is the prefix of the owner of a backup's hold.
const BackupHold = "backup to "
