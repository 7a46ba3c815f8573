package api

import (
	"testing"

	"github.com/localsnap/localsnap/fsm"
)

func TestPageProtectsVolumesAndDisablesUsers(t *testing.T) {
	w := newShareWorld(t)
	boss, ann := browse(t, w.world), browse(t, w.world)
	boss.submit("/login", "token", "boss")
	ann.submit("/login", "token", "ann")

	_, text, _ := boss.get("/do/protect?File=/gold")
	checkPage(t, "the form", text, []string{"It has no schedule"}, nil)
	_, text, at := boss.submit("/do/protect?File=/gold")
	checkPage(t, "the administrator's view", text, []string{">protected<", "/do/unprotect", "/do/rename"}, []string{"/do/delete?", "/do/rollback"})
	_, text, _ = ann.get(at)
	checkPage(t, "the owner's view", text, []string{">protected<", "/do/delete-snapshot"}, []string{"/do/unprotect", "/do/rename", "/do/schedule"})
	_, text, _ = ann.get("/do/delete?File=/gold")
	checkPage(t, "the deletion", text, []string{"because the volume is protected"}, nil)
	_, text, _ = boss.submit("/do/unprotect?File=/gold")
	checkPage(t, "the unprotected volume", text, []string{"/do/delete?"}, []string{">protected<"})

	w.must(t, fsm.Attach{Path: "/gold", Gateway: "test"})
	_, text, _ = boss.get("/do/disable-user?Name=ann")
	checkPage(t, "the form", text, []string{"/gold", "cannot be stopped", "does not use TLS"}, nil)
	_, text, _ = boss.submit("/do/disable-user?Name=ann")
	checkPage(t, "the users", text, []string{">disabled<", "enable-user?Name=ann"}, []string{"Name=root", "Name=boss"})
	_, text, _ = ann.get("/volumes")
	checkPage(t, "a disabled user's volumes", text, nil, []string{"gold"})

	boss.submit("/do/enable-user?Name=ann")
	w.expect("ann", "GetCaller", succeeds)
}
