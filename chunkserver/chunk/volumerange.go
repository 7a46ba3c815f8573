package chunk

// A VolumeRange is the volume IDs from First to Last, including both.
type VolumeRange struct {
	First, Last VolumeID
}
