package api

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/fsm"
)

const forbidden = `"Code":"-7"`

// newManagerWorld adds the token "cloud" for the users t-*, which expires in an hour.
func newManagerWorld(t *testing.T) *tokenWorld {
	w := newTokenWorld(t)
	w.expect("boss", "CreateToken&For=cloud&ForUsers=t-*&Data=1&Seconds=3600&Hash="+hashOfSecret("cloud"), succeeds)
	return w
}

// A manager sends every request for every owner's objects, as itself, as its tenant and as each other user.
func TestManagerReachesOnlyItsTenants(t *testing.T) {
	w := newManagerWorld(t)
	outsiders := []string{"ann", "t", "T-ann", " t-ann", "at-ann", fsm.Root}
	things := map[string]*strings.Replacer{"t-ann": belongings(t, w.world, "t-ann")}
	for _, user := range outsiders {
		things[user] = belongings(t, w.world, user)
		w.must(t, fsm.SetQuota{User: user, Quota: 1 << 40})
	}
	changes := &counted{world: w.world}
	w.service = (&Server{Metadata: changes, Now: func() time.Time { return w.now }}).service(nil)
	as := func(user string) string { return "&User=" + strings.ReplaceAll(user, " ", "%20") }
	requests := append([]string{"LimitFile&File={volume}&IOPS=99"}, aboutThings...)

	for _, owner := range outsiders {
		for _, about := range requests {
			for _, user := range []string{"cloud", "t-ann", owner, fsm.Root} {
				w.expect("cloud", things[owner].Replace(about)+as(user), forbidden)
			}
		}
		for _, about := range aboutMany {
			w.expect("cloud", about+as(owner), forbidden)
		}
	}
	if n := changes.done.Load(); n != 0 {
		t.Errorf("%d refused requests have changed something", n)
	}

	for _, about := range append([]string{"ListUsers", "ListQuotas", "ListTokens"}, aboutMany...) {
		reply := strings.ReplaceAll(w.expect("cloud", about+as("t-ann"), succeeds), `"/RecycleBin","User":"root"`, "")
		for _, outsider := range append(outsiders, "boss") {
			if strings.Contains(reply, `":"`+outsider+`"`) {
				t.Errorf("%s reveals %q: %s", about, outsider, reply)
			}
		}
	}
	for _, about := range requests {
		if reply := w.expect("cloud", things["t-ann"].Replace(about)+as("t-ann"), ""); strings.Contains(reply, forbidden) {
			t.Errorf("the manager cannot ask for %s: %s", about, reply)
		}
	}
}

func TestManagerListsOnlyItsTenantsVolumes(t *testing.T) {
	w := newManagerWorld(t)
	for _, user := range []string{"t-ann", "t-eu-bob", "t", "ann", "cloud"} {
		w.must(t, fsm.CreateVolume{User: user, Path: "/" + user, Size: 1 << 30})
	}

	w.expect("cloud", "ListTenantVolumes&ForUsers=t-*", `"TotalCount":2`)
	w.expect("cloud", "ListTenantVolumes&ForUsers=t-eu-*", `"TotalCount":1`)
	w.expect("boss", "ListTenantVolumes&ForUsers=t-*", `"TotalCount":2`)
	w.expect("cloud", "ListTenantVolumes&ForUsers=t*", `"-5"`)
	w.expect("cloud", "ListTenantVolumes&User=t-ann&ForUsers=u-*", forbidden)

	w.expect("boss", "CreateToken&For=eu&ForUsers=t-eu-*&Hash="+hashOfSecret("eu"), succeeds)
	w.expect("eu", "ListTenantVolumes&ForUsers=t-*", forbidden)
	w.expect("cloud", "CreateToken&For=t-ann&Hash="+hashOfSecret("ann"), succeeds)
	w.expect("ann", "ListTenantVolumes&User=t-ann&ForUsers=t-*", forbidden)
}

// Every action accepts User, so a tenant's name there must not open an action that changes the user in For.
func TestManagerCannotHideBehindUser(t *testing.T) {
	w := newManagerWorld(t)
	for _, action := range actions.All() {
		if _, takesFor := action.Shapes["For"]; !takesFor || action.Rights.Include(access.Owners) {
			continue
		}
		for _, victim := range []string{"ann", "cloud", fsm.Root} {
			query := fmt.Sprintf("%s&User=t-a&For=t-a&For=%s", action.Name, victim)
			for name, value := range map[string]string{"Size": "1", "Admin": "1", "Client": "10.0.0.1", "Hash": hashOfSecret("new")} {
				if _, takes := action.Shapes[name]; takes {
					query += "&" + name + "=" + value
				}
			}
			w.expect("cloud", query, forbidden)
		}
	}
	w.expect("cloud", "CreateToken&User=t-a&For=root&Hash="+hashOfSecret("new"), forbidden)

	// At /api/, a missing User is the manager, who must not lift its own limit.
	w.expect("cloud", "CreateFile&User=cloud&File=/own&Size=1", succeeds)
	r := httptest.NewRequest(http.MethodPost, restPath+"LimitFile?File=/own", nil)
	r.Header.Set("Authorization", bearer+"cloud")
	if reply := body(t, do(w.service.routes(), r)); !strings.Contains(reply, forbidden) {
		t.Errorf("the manager has changed its own limit: %s", reply)
	}
}

func TestManagersTokenNeedsASafePattern(t *testing.T) {
	w := newTokenWorld(t)
	create := "CreateToken&Hash=" + hashOfSecret("m")
	for _, pattern := range []string{"", "*", "-*", "t-", "t*", "r*", "*-*", "t-*x"} {
		w.expect("boss", create+"&For=m&ForUsers="+pattern, `"-5"`)
	}
	for _, holder := range []string{"m&Admin=1", "root", "t-m"} {
		w.expect("boss", create+"&ForUsers=t-*&For="+holder, `"-24"`)
	}
	w.expect("boss", "CreateLogin&For=m&ForUsers=t-*&Hash="+hashOfSecret("m"), `"-24"`)

	w.expect("boss", "CreateDir&User=t-old&File=/old", succeeds)
	w.expect("boss", create+"&For=m&ForUsers=t-*", `1 existing user: \"t-old\"`)
	w.expect("boss", create+"&For=m&ForUsers=t-*", succeeds)
	w.expect("boss", create+"&For=m&ForUsers=u-*", `"-19"`)
	w.expect("boss", create+"&For=m", `"-19"`)
	w.expect("m", "GetCaller", `"ForUsers":"t-*"`)
}

func TestIssuedTokensHaveNoMoreRights(t *testing.T) {
	w := newManagerWorld(t)
	w.expect("boss", "CreateToken&For=blind&ForUsers=t-*&Hash="+hashOfSecret("blind"), succeeds)
	w.expect("boss", "CreateLogin&For=ann&Hash="+hashOfSecret("link"), succeeds)
	issue := "CreateToken&For=t-a&Hash=" + hashOfSecret("a")

	w.expect("cloud", issue+"&Admin=1", forbidden)
	w.expect("cloud", issue+"&ForUsers=u-*", forbidden)
	w.expect("cloud", issue+"&ForUsers=t-a-*", forbidden)
	w.expect("blind", issue+"&Data=1", forbidden)
	w.expect("cloud", "CreateLogin&For=t-a&Hash="+hashOfSecret("a"), forbidden)
	for _, taken := range []string{"boss", "link"} {
		w.expect("cloud", "CreateToken&For=t-a&Hash="+hashOfSecret(taken), "generate a new secret")
	}

	for range 2 {
		w.expect("cloud", issue+"&Data=1&Seconds=9999", succeeds)
	}
	w.expect("a", "CreateDir&User=t-a&File=/a", succeeds)
	w.expect("a", "CreateDir&User=t-b&File=/b", forbidden)
	w.expect("a", "CreateToken&For=t-a&Hash="+hashOfSecret("b"), forbidden)

	w.now = w.now.Add(time.Hour)
	w.expect("a", "GetCaller", "the token expired")
	w.expect("cloud", "ListUsers", "the token expired")
}

func TestRevokedManagerLeavesItsTokens(t *testing.T) {
	w := newManagerWorld(t)
	w.expect("boss", "CreateToken&For=u&ForUsers=u-*&Hash="+hashOfSecret("other"), succeeds)
	w.expect("boss", "CreateToken&For=t-a&Hash="+hashOfSecret("admins"), succeeds)
	w.expect("other", "CreateToken&For=u-a&Hash="+hashOfSecret("foreign"), succeeds)
	for _, secret := range []string{"first", "second"} {
		w.expect("cloud", "CreateToken&For=t-a&Hash="+hashOfSecret(secret), succeeds)
	}

	listed := w.expect("cloud", "ListTokens", hashOfSecret("first"))
	for _, secret := range []string{"boss", "other", "admins", "foreign"} {
		w.expect("cloud", "RevokeToken&WithIssued=1&Hash="+hashOfSecret(secret), `"-8"`)
		if strings.Contains(listed, hashOfSecret(secret)) {
			t.Errorf("the manager sees the token %s", secret)
		}
	}
	w.expect("cloud", "RevokeToken&Hash="+hashOfSecret("first"), succeeds)

	w.expect("boss", "RevokeToken&Hash="+hashOfSecret("cloud"), hashOfSecret("second")[:16]+" of t-a")
	w.expect("second", "GetCaller", succeeds)
	late := fsm.CreateToken{Token: fsm.Token{Hash: fsm.TokenHash{1}, User: "t-a", Issuer: sha256.Sum256([]byte("cloud"))}}
	if _, err := w.Do(t.Context(), late); err == nil {
		t.Error("a request that was authorized before the revocation has issued a token after it")
	}

	w.expect("boss", "RevokeToken&WithIssued=1&Hash="+hashOfSecret("cloud"), succeeds)
	w.expect("second", "GetCaller", "revoked")
	w.expect("admins", "GetCaller", succeeds)
	w.expect("foreign", "GetCaller", succeeds)
}

// A manager chooses the hashes of the tokens that it issues, so it can choose that of another manager's revoked token.
func TestManagerCannotRevokeWhatAnotherHasIssued(t *testing.T) {
	w := newManagerWorld(t)
	other := hashOfSecret("other")
	w.expect("boss", "CreateToken&For=u&ForUsers=u-*&Hash="+other, succeeds)
	w.expect("other", "CreateToken&For=u-a&Hash="+hashOfSecret("foreign"), succeeds)
	w.expect("boss", "RevokeToken&Hash="+other, succeeds)

	w.expect("cloud", "CreateToken&For=t-a&Hash="+other, succeeds)
	w.expect("cloud", "RevokeToken&WithIssued=1&Hash="+other, forbidden)
	w.expect("cloud", "RevokeToken&Hash="+other, succeeds)
	w.expect("foreign", "GetCaller", succeeds)
}

func TestQuotaNeedsAValidName(t *testing.T) {
	w := newManagerWorld(t)
	w.expect("cloud", "SetQuota&For=t-a%20&Size=3", "ends with a space")

	w.must(t, fsm.SetQuota{User: "t-a ", Quota: 1 << 30})
	w.expect("cloud", "SetQuota&For=t-a%20&Size=0", succeeds)
}

func TestManagerCreatesItsTenantsDirectories(t *testing.T) {
	w := newManagerWorld(t)
	w.expect("boss", "CreateToken&For=t-a&Hash="+hashOfSecret("a"), succeeds)
	w.expect("cloud", "CreateDir&User=cloud&File=/cloud", succeeds)
	for range 2 {
		w.expect("cloud", "CreateDir&User=cloud&File=/cloud/a&Owner=t-a", succeeds)
	}
	w.expect("a", "CreateFile&User=t-a&File=/cloud/a/disk&Size=1", succeeds)

	w.expect("cloud", "CreateDir&User=cloud&File=/cloud/a&Owner=t-b", `"-19"`)
	w.expect("cloud", "CreateDir&User=cloud&File=/cloud/ann&Owner=ann", forbidden)
	w.expect("cloud", "CreateDir&User=cloud&File=/common/a&Owner=t-a", forbidden)
	w.expect("a", "CreateDir&User=t-a&File=/cloud/b", forbidden)
	w.expect("a", "CreateDir&User=t-a&File=/cloud/a/b&Owner=t-b", forbidden)
}

func TestManagerCannotChangeADisabledTenant(t *testing.T) {
	w := newManagerWorld(t)
	w.expect("cloud", "CreateFile&User=t-a&File=/disk&Size=1", succeeds)
	w.expect("boss", "DisableUser&For=t-a", succeeds)

	for _, query := range []string{
		"DeleteFile&User=t-a&File=/disk", "LimitFile&User=t-a&File=/disk", "SetQuota&User=t-b&For=t-a&Size=1", "EnableUser&For=t-a",
		"CreateToken&For=t-a&Hash=" + hashOfSecret("a"), "CreateDir&User=cloud&File=/a&Owner=t-a",
	} {
		w.expect("cloud", query, forbidden)
	}
	w.expect("cloud", "ListFile&User=t-a&File=/disk", succeeds)

	w.expect("boss", "DisableUser&For=cloud", succeeds)
	w.expect("cloud", "ListUsers", "disabled")
}

func TestManagerDeletesATenant(t *testing.T) {
	w := newManagerWorld(t)
	belongings(t, w.world, "t-a")
	w.expect("cloud", "CreateToken&For=t-a&Hash="+hashOfSecret("a"), succeeds)
	w.expect("boss", "CreateToken&For=t-ops&Admin=1&Hash="+hashOfSecret("ops"), succeeds)
	w.expect("boss", "DisableUser&For=t-frozen", succeeds)

	w.expect("cloud", "DeleteUser&For=t-ops", `"-9"`)
	w.expect("cloud", "CheckDeleteUser&For=t-ops", `"-9"`)
	w.expect("cloud", "DeleteUser&For=t-frozen", forbidden)
	w.expect("boss", "DeleteUser&For=boss", "lock yourself out")
	w.expect("cloud", "CheckDeleteUser&For=t-a", `"SnapshotCount":1,"Disks":[{"File":"/t-a's disk","Machine":"m","Effect":"stops"}]`)
	for range 2 {
		w.expect("cloud", "DeleteUser&For=t-a", succeeds)
	}

	w.expect("a", "GetCaller", "disabled")
	w.expect("cloud", "ListUsers", `"Deletion":"pending"`)
	w.expect("cloud", "CreateFile&User=t-a&File=/new&Size=1", "is being deleted")
	w.expect("cloud", "EnableUser&For=t-a", forbidden)
	w.expect("boss", "EnableUser&For=t-a", succeeds)
	w.expect("a", "GetReservations&User=t-a", `"TotalCount":0`)

	w.expect("boss", "ProtectFile&File=/t-a's", succeeds)
	w.expect("cloud", "DeleteUser&For=t-a", succeeds)
	w.must(t, fsm.AdvanceUserDeletion{User: "t-a", Clock: 1 << 50})
	w.expect("cloud", "ListUsers", `"Deletion":"purging","Obstacle":"/t-a's is protected`)
	w.expect("boss", "GetWatch", `"DelayedPurges":[{"User":"t-a"`)
	w.expect("boss", "EnableUser&For=t-a", `"-9"`)

	boss := browse(t, w.world)
	boss.submit("/login", "token", "boss")
	_, text, _ := boss.get("/users")
	checkPage(t, "the users", text, []string{">purging<", "is protected"}, []string{"enable-user?Name=t-a"})
}

func TestPageTreatsManagerAsUser(t *testing.T) {
	w := newManagerWorld(t)
	for _, user := range []string{"t-a", "outsider"} {
		w.expect("boss", "CreateFile&Size=1&User="+user+"&File=/disk-of-"+user, succeeds)
	}
	w.expect("boss", "CreateToken&For=outsider&Hash="+hashOfSecret("outsider"), succeeds)
	w.expect("cloud", "CreateToken&For=t-a&Hash="+hashOfSecret("a"), succeeds)
	w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte("lasting")), User: "cloud", Prefix: "t-"}})
	boss, manager := browse(t, w.world), browse(t, w.world)
	boss.submit("/login", "token", "boss")
	manager.submit("/login", "token", "lasting")

	for _, path := range []string{"/", "/volumes", "/users", "/tokens", "/quotas", "/events", "/schedules", "/shares", "/backups"} {
		_, text, at := manager.get(path)
		checkPage(t, path, text, nil, []string{"outsider", "disk-of", "boss", "/do/create-token", "/do/revoke-token", "/do/disable-user"})
		if strings.Contains(at, "/login") {
			t.Fatal("the manager is not logged in")
		}
	}
	for _, path := range []string{"/do/create-token", "/do/disable-user?Name=t-a", "/do/protect?File=/disk-of-t-a"} {
		if status, _, _ := manager.get(path); status != http.StatusForbidden {
			t.Errorf("%s has status %d", path, status)
		}
	}

	_, text, _ := boss.get("/tokens")
	checkPage(t, "the tokens", text, []string{"manages <bdi>t-*"}, nil)
}

func TestManagerOpensOnlyItsOwnData(t *testing.T) {
	withDataRig(t, fsm.Format, false, func(t *testing.T, r *dataRig) {
		r.expect("a manager without the right", 403, 403, r.token(fsm.Token{User: "cloud", Prefix: "t-"}))
		r.expect("a manager", 200, 101, r.token(fsm.Token{User: "cloud", Prefix: "t-", Data: true}))
		if got := r.actsAs.Load(); got != "cloud admin=false" {
			t.Errorf("the stream acts as %v", got)
		}
	})
}

func TestShortenedExpiryIsReported(t *testing.T) {
	w := newManagerWorld(t)
	const shortened = "the new token expires with your own"
	w.expect("cloud", "CreateToken&For=t-a&Seconds=3601&Hash="+hashOfSecret("long"), shortened)
	w.expect("cloud", "CreateToken&For=t-a&Hash="+hashOfSecret("unlimited"), shortened)
	if reply := w.expect("cloud", "CreateToken&For=t-a&Seconds=3600&Hash="+hashOfSecret("equal"), succeeds); strings.Contains(reply, "Warnings") {
		t.Errorf("a token with the requested lifetime: %s", reply)
	}

	w.expect("boss", "CreateToken&For=deputy&Admin=1&Seconds=60&Hash="+hashOfSecret("deputy"), succeeds)
	w.expect("deputy", "CreateLogin&For=ann&Hash="+hashOfSecret("link"), shortened)
}

// A disk fails at once only for a deleted user. After any other refusal, it waits for a new token.
func TestRefusalNamesADeletedUser(t *testing.T) {
	w := newManagerWorld(t)
	w.expect("cloud", "CreateToken&For=t-a&Hash="+hashOfSecret("tenant"), succeeds)
	w.expect("boss", "DisableUser&For=t-a", succeeds)
	if reply := w.expect("tenant", "GetReservations&User=t-a", forbidden); strings.Contains(reply, "DeletedUser") {
		t.Errorf("a disabled user counts as deleted: %s", reply)
	}

	w.expect("boss", "DeleteUser&For=t-a", succeeds)
	w.expect("tenant", "GetReservations&User=t-a", `"DeletedUser":"t-a"`)
	w.expect("cloud", "DeleteReservation&User=t-a&UUID=26ffe85b-55e8-46c4-8823-0104fcf9b362", `"DeletedUser":"t-a"`)
}
