package blockdev

// bottom returns the one device that stores s, below partitions, LVM and dm-crypt. It returns s if several do.
func (s sysfs) bottom() sysfs {
	if s == "" {
		return ""
	}
	var found sysfs
	for _, member := range s.whole().glob("slaves/*") {
		below := member.bottom()
		if found != "" && below != found {
			return s
		}
		found = below
	}
	if found == "" {
		return s.whole()
	}
	return found
}

// AmbiguousSerials returns the serial numbers that several of the machine's devices report, as some USB enclosures do.
func AmbiguousSerials() []string { return sysfs("/sys/block").ambiguousSerials() }

func (s sysfs) ambiguousSerials() (serials []string) {
	owners := make(map[string]sysfs)
	for _, disk := range s.glob("*") {
		serial := disk.hardware().Serial
		owner := resolveSysfs(string(disk) + "/device") // the namespaces of an NVMe drive have the same one
		if first, seen := owners[serial]; seen && first != owner && serial != "" {
			serials = append(serials, serial)
		}
		owners[serial] = owner
	}
	return serials
}
