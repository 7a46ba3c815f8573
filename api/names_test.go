package api

import (
	"testing"

	"github.com/localsnap/localsnap/fsm"
)

const invalidValue = `"Code":"-24"`

func TestLoneMonthsAreRefusedAtShortIntervals(t *testing.T) {
	w := newTokenWorld(t)
	w.expect("boss", "CreateFile&User=ann&File=/db&Size=1", succeeds)
	w.expect("boss", "CreateSnapshot&User=ann&File=/db&Name=v1", succeeds)

	for _, request := range []string{"Clone&User=ann&File=/db&Name=v1&Destination=/vm", "SetSchedule&User=ann&File=/db", "SetBackupJob&Name=often&Repository=/r"} {
		w.expect("boss", request+"&Every=300&Keep=90m", "write 90mo for months, or 90min for minutes")
		w.expect("boss", request+"&Every=300&Keep=90mo", succeeds)
		w.expect("boss", request+"&Every=300&Keep=90m", succeeds) // it is the stored policy now
		w.expect("boss", request+"&Every=43200&Keep=%2091m", invalidValue)
	}

	w.expect("boss", "SetSchedule&User=ann&File=/db&Every=300&Keep=7d,4w,12m", succeeds)
	w.expect("boss", "SetSchedule&User=ann&File=/db&Every=86400&Keep=6m", succeeds)
}

func TestPatternBecomesNoUser(t *testing.T) {
	w := newTokenWorld(t)
	w.expect("boss", "CreateFile&User=ann&File=/db&Size=1", succeeds)
	w.expect("boss", "CreateSnapshot&User=ann&File=/db&Name=v1", succeeds)
	w.expect("boss", "ShareSnapshot&User=ann&File=/db&Name=v1&All=1", succeeds)
	w.expect("boss", "CreateDir&User=ann&File=/ci", succeeds)
	requests := []string{
		"SetQuota&For=t-*&Size=9",
		"CreateToken&For=t-*&Hash=" + hashOfSecret("t"),
		"CreateLogin&For=t-*&Hash=" + hashOfSecret("link"),
		"CreateFile&User=t-*&File=/v&Size=1",
		"CreateDir&User=t-*&File=/d",
		"CreateDir&User=root&File=/given&Owner=t-*",
		"ChangeOwner&File=/common&Owner=t-*",
		"Clone&User=t-*&File=/db&Name=v1&Destination=/c",
		"ShareSnapshot&User=ann&File=/db&Name=v1&With.1=bob&With.2=t-*",
		"BeginDraft&User=ann&File=/ci/i&Bytes=1073741824&Machine=m&Device=d&ExpiresIn=60&With.1=t-*",
		"DisableUser&For=t-*",
		"EnableUser&For=t-*",
		"DeleteUser&For=t-*",
	}
	for _, request := range requests {
		w.expect("boss", request, "is a pattern")
	}

	w.must(t, fsm.CreateDir{User: "t-*", Path: "/older"})
	for _, request := range requests {
		w.expect("boss", request, succeeds)
	}
}

func TestPatternUnsharesNoGuest(t *testing.T) {
	w := newTokenWorld(t)
	w.expect("boss", "CreateFile&User=ann&File=/db&Size=1", succeeds)
	w.expect("boss", "CreateSnapshot&User=ann&File=/db&Name=v1", succeeds)
	w.must(t, fsm.ShareSnapshot{User: "ann", Path: "/db", Name: "v1", With: []string{"t-a", "old-*"}})

	const snapshot = "Snapshot&User=ann&File=/db&Name=v1&With.1="
	w.expect("boss", "Unshare"+snapshot+"t-*", invalidValue)
	w.expect("boss", "Share"+snapshot+"old-*", succeeds)
	w.expect("boss", "Unshare"+snapshot+"old-*", succeeds)
}
