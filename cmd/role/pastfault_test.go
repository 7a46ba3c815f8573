package role

import (
	"testing"
	"time"
)

func TestPastFault(t *testing.T) {
	t.Parallel()
	for fault, advice := range map[string]string{
		"the drive of /var/lib/localsnap is missing: nothing is mounted at /d": ". Mount it, and the role starts by itself. If the drive is dead, run localsnap drive replace",
		"/d has the store of drive 2, which was removed":                       ": mount the right drive there",
		"drive at /d: index.db is corrupt":                                     "; to rebuild it, run localsnap drive replace",
		"drive at /d: write /var/lib/localsnap/slots: input/output error":      "",
		"drive at /d: /mnt/localsnap is read-only":                             "",
	} {
		if got := pastFault(fault+advice, time.Unix(86400, 0)); got != "at 1970-01-02 00:00 UTC: "+fault {
			t.Errorf("%q became %q", fault+advice, got)
		}
	}
}
