package lvm

import (
	"errors"
	"testing"
)

func TestCheckFilter(t *testing.T) {
	t.Parallel()
	for filter, hides := range map[string]bool{
		`["r|/dev/zd.*|","r|/dev/rbd.*|","r|/dev/nbd.*|"]`: true, `["a|^/dev/sd|","r|.*|"]`: true, `"r/nbd\\d*/"`: true,
		`["r|/dev/zd.*|","r|/dev/rbd.*|"]`: false, `["a|.*|","r|/dev/nbd.*|"]`: false, `"r|/dev/nbd0|"`: false,
		`["r|nbd|","a|.*|"]`: false, // LVM accepts the disk by its link
	} {
		err := checkFilter("global_filter="+filter, "/dev/disk/by-localsnap/d/vm-100-disk-0", false)
		if hides && err != nil || !hides && !errors.Is(err, errDisks) {
			t.Errorf("%s: %v", filter, err)
		}
	}
	for filter, want := range map[string]error{
		`["r|/dev/mapper/localsnap-.*|","r|/dev/nbd.*|"]`: nil, `["a|^/dev/sd|","r|.*|"]`: nil,
		`["r|/dev/nbd.*|"]`: errMappings, `["r|nbd|","r|localsnap|","a|.*|"]`: errMappings,
	} {
		if err := checkFilter("global_filter="+filter, "/dev/disk/by-localsnap/d/vm-100-disk-0", true); !errors.Is(err, want) {
			t.Errorf("%s, encrypted: %v", filter, err)
		}
	}
}
