package api

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A volumeState is a path in a state that may make an action fail.
type volumeState struct {
	path  string
	setup []string // queries, and events that begin with !, as in a script
}

const (
	createVolume   = "Action=CreateFile&File=/v&Size=1"
	createSnapshot = "Action=CreateSnapshot&File=/v&Name=s"
	enableImages   = "Action=EnableImages&File=/v&Name=s"
	createClone    = "Action=Clone&File=/v&Name=s&Destination=/c"
	groupVolume    = "Action=GroupFile&File=/v&Group=g"
	snapshotGroup  = "Action=SnapshotGroup&File=/v&Name=s"
	deleteSnapshot = "Action=DeleteSnapshot&File=/v&Name=s"
	reserveVolume  = "Action=CreateReservation&File=/v&Machine=other&Device=other"
)

var volumeStates = map[string]volumeState{
	"a missing volume":             {"/v", nil},
	"a directory":                  {"/v", []string{"Action=CreateDir&File=/v"}},
	"the recycle bin":              {"/RecycleBin", nil},
	"a deleted volume":             {"/RecycleBin/v-3", []string{createVolume, "Action=DeleteFile&File=/v"}},
	"a volume with a snapshot":     {"/v", []string{createVolume, createSnapshot}},
	"a deleted snapshot":           {"/v", []string{createVolume, createSnapshot, deleteSnapshot}},
	"a volume at its limit":        {"/v", []string{"! cluster 1 1000", createVolume, createSnapshot}},
	"an attached volume":           {"/v", []string{createVolume, createSnapshot, "! attach /v"}},
	"a reserved volume":            {"/v", []string{createVolume, createSnapshot, reserveVolume}},
	"a volume with a clone":        {"/v", []string{createVolume, createSnapshot, createClone}},
	"a clone":                      {"/c", []string{createVolume, createSnapshot, createClone}},
	"a clone in a flatten":         {"/c", []string{createVolume, createSnapshot, createClone, "Action=CreateSnapshot&File=/c&Name=s", "Action=Flatten&File=/c"}},
	"a protected volume":           {"/v", []string{createVolume, createSnapshot, "Action=ProtectFile&File=/v"}},
	"a moving volume":              {"/v", []string{createVolume, createSnapshot, "! move /v fast"}},
	"a standby volume":             {"/v", []string{"Action=CreateStandby&File=/v&Size=1&Cluster=c&Source=s&Machine=m&Device=d"}},
	"a group":                      {"/v", []string{createVolume, groupVolume, snapshotGroup}},
	"a group at its limit":         {"/v", []string{"! cluster 1 1000", createVolume, groupVolume, snapshotGroup}},
	"a reserved group":             {"/v", []string{createVolume, groupVolume, snapshotGroup, reserveVolume}},
	"a group's deleted snapshot":   {"/v", []string{createVolume, groupVolume, snapshotGroup, deleteSnapshot}},
	"an image volume":              {"/v", []string{createVolume, enableImages}},
	"an image volume at its limit": {"/v", []string{"! cluster 1 1000", createVolume, enableImages}},
	"a deleted image":              {"/v", []string{createVolume, enableImages, deleteSnapshot}},
	"a draft":                      {"/v", []string{createVolume, enableImages, "Action=BeginDraft&File=/v&Machine=other&Device=other&ExpiresIn=60"}},
}

// TestCodesOfEachState finds codes that no script expects. It takes each kind of request for a File that succeeds in
// some script, and sends it to a volume in each state. The reply's code must be in the table testdata/codes.
func TestCodesOfEachState(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	known, requests := readMatrix(t), requestsForAFile(t)
	for name, state := range volumeStates {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := state.begin(t)
			for _, request := range requests {
				query := state.address(request)
				code, action := p.codeOf(query), request.Get("Action")
				if !slices.Contains(commonCodes, code) && !slices.Contains(known.codesOf(action), code) {
					t.Errorf("%s gets code %s: add that to a script, the table and the reference", query, code)
				}

				if changed := code == "0" && !actionNamed(action).ReadOnly; changed {
					p = state.begin(t)
				}
			}
		})
	}
}

// TestCodesWithCredentials reaches the codes that need a token, which a script cannot send.
func TestCodesWithCredentials(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	p := volumeStates["a protected volume"].begin(t)
	now := uint64(epoch.UnixMicro())
	tokenOf := func(user string) fsm.Token {
		return fsm.Token{User: user, Admin: user == "boss", Hash: sha256.Sum256([]byte(user)), Time: now}
	}
	p.world.must(t, fsm.CreateToken{Token: tokenOf("boss")})
	p.world.must(t, fsm.CreateToken{Token: tokenOf("ann")})
	p.world.must(t, fsm.CreateLogin{Token: tokenOf("eve")})

	expect := func(caller, query, want string) {
		t.Helper()
		if got := p.codeWithToken("Version=1.5&"+query, caller); got != want {
			t.Errorf("%s gets code %s, want %s", query, got, want)
		}
	}
	withHashOf := func(user string) string { return fmt.Sprintf("&For=bob&Hash=%x", sha256.Sum256([]byte(user))) }
	expect("boss", "Action=CreateToken"+withHashOf("ann"), "-19")
	expect("boss", "Action=CreateLogin"+withHashOf("eve"), "-19")

	var snapshot fsm.Snapshot
	if err := p.world.ReadLocal(func(s *fsm.State) (err error) {
		snapshot, err = s.Snapshot("ann", "/v", "s")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	expect("ann", "Action=RecordBackup&User=ann&UUID="+snapshot.UUID.String(), "-9")

	fill := func(create func(fsm.Token) fsm.Command) {
		for i := 0; ; i++ {
			if _, err := p.world.Do(t.Context(), create(tokenOf(fmt.Sprint("user", i)))); err != nil {
				return
			}
		}
	}
	fill(func(token fsm.Token) fsm.Command { return fsm.CreateLogin{Token: token} })
	expect("boss", "Action=CreateLogin"+withHashOf("bob"), "-9")
	fill(func(token fsm.Token) fsm.Command { return fsm.CreateToken{Token: token} })
	expect("boss", "Action=CreateToken"+withHashOf("bob"), "-9")
}

// requestsForAFile returns a successful request of the scripts for each combination of an action and its parameters
// that includes File. One with a Name also appears with that of the states' snapshot.
func requestsForAFile(t *testing.T) (requests []url.Values) {
	seen := make(map[string]bool)
	for _, path := range glob(t, "testdata/*.txt") {
		script := lines(t, path)
		for i, line := range script[:len(script)-1] {
			_, query, _ := strings.Cut(line, "> ")
			request, err := url.ParseQuery(query)
			usable := err == nil && request.Has("File") && !placeholder.MatchString(query)
			kind := request.Get("Action") + strings.Join(slices.Sorted(maps.Keys(request)), " ")
			if !usable || seen[kind] || !strings.HasPrefix(script[i+1], "200 ") {
				continue
			}

			seen[kind] = true
			requests = append(requests, request)
			if request.Has("Name") && request.Get("Name") != "s" {
				other := maps.Clone(request)
				other.Set("Name", "s")
				requests = append(requests, other)
			}
		}
	}
	return requests
}

// begin returns a new cluster that has the state.
func (s volumeState) begin(t *testing.T) *play {
	p := &play{t: t}
	p.begin(func(*fsm.Settings) {})
	p.world.AddPools(t, "fast")
	p.world.measured, p.world.movers = true, true
	for _, step := range s.setup {
		if event, ok := strings.CutPrefix(step, "! "); ok {
			p.event(strings.Fields(event))
		} else if code := p.codeOf(step + "&Version=1.5&User=ann"); code != "0" {
			t.Fatalf("%s gets code %s", step, code)
		}
	}
	return p
}

// address returns the query of a request, for the state's path and its owner.
func (s volumeState) address(request url.Values) string {
	request = maps.Clone(request)
	request.Set("File", s.path)
	if request.Has("User") {
		request.Set("User", "ann")
	}
	if request.Has("Pool") {
		request.Set("Pool", "fast") // a move to the volume's own pool does nothing
	}
	return strings.ReplaceAll(request.Encode(), "%2F", "/")
}

// codeOf sends a query, and returns the code of the reply.
func (p *play) codeOf(query string) string { return p.codeWithToken(query, "") }

// codeWithToken is codeOf with the secret of a token, unless that is empty.
func (p *play) codeWithToken(query, secret string) string {
	r := httptest.NewRequest(http.MethodGet, servicePath+"?"+query, nil)
	if secret != "" {
		r.Header.Set("Authorization", "Bearer "+secret)
	}
	return codeOfReply.FindStringSubmatch(body(p.t, do(p.handler, r)))[1]
}
