package api

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/arguments"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

var rewrite = flag.Bool("rewrite", false, "write the replies as they are into testdata")

// TestGolden runs each script in testdata on a new cluster.
//
// A line with > sends a request and is followed by the expected reply. A word before the >
// names the UUID in the reply or, with a number appended, the UUIDs of snapshots. A line with
// ! triggers a background event. In both, {word} expands to a UUID and {x255} to 255 times the
// letter x.
func TestGolden(t *testing.T) {
	t.Parallel()
	scripts, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(scripts) == 0 {
		t.Fatalf("scripts: %v, %v", scripts, err)
	}
	for _, path := range scripts {
		t.Run(filepath.Base(path), func(t *testing.T) {
			t.Parallel()
			golden(t, path, &play{})
			if !*rewrite {
				golden(t, path, &play{useREST: true})
			}
		})
	}
}

// golden plays one script, with the options of a new play.
func golden(t *testing.T, path string, p *play) {
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	p.t, p.uuids = t, map[string]string{}
	p.begin(func(*fsm.Settings) {})
	var out strings.Builder
	lines := strings.Split(strings.TrimRight(string(data), "\n"), "\n")
	for i := 0; i < len(lines); i++ {
		out.WriteString(lines[i] + "\n")
		if name, query, ok := strings.Cut(lines[i], "> "); ok && !strings.Contains(name, " ") {
			p.rest = p.useREST && wellFormed(query, lines[min(i+1, len(lines)-1)])
			for i+1 < len(lines) && lines[i+1] != "" { // the reply as it was
				i++
			}
			out.WriteString(p.ask(name, query) + "\n")
		} else if event, ok := strings.CutPrefix(lines[i], "! "); ok {
			p.event(strings.Fields(p.expand(event)))
		}
	}
	if p.count != nil {
		return
	}
	if *rewrite {
		if err := os.WriteFile(path, []byte(out.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if diff := cmp.Diff(string(data), out.String()); diff != "" {
		t.Errorf("replies (-script +server):\n%s", diff)
	}
}

// play is a script being played.
type play struct {
	// These options must not change the replies.
	useREST bool                                // the well-formed requests go to /api/ as JSON
	repeat  func(r *http.Request, reply string) // if set, each request has a balancer's ID, and this function gets it afterward

	// These options change the replies, so nothing compares or checks them.
	crowd int                               // the units of records that the cluster has at the start; see addCrowd
	count func(action string, reads uint64) // gets the number of records that each request has read

	clock   *clock
	t       *testing.T
	world   *world
	handler http.Handler
	rest    bool              // the next request goes to /api/
	uuids   map[string]string // by their names
	long    []string          // repetitions that were asked for, by their names
}

// begin starts with an empty cluster.
func (p *play) begin(change func(*fsm.Settings)) {
	p.world = newWorld(p.t, change)
	p.world.addCrowd(p.t, p.crowd)
	p.clock = &clock{now: epoch}
	server := &Server{Metadata: p.world, Now: p.clock.Now}
	p.handler = server.Handler()
}

// ask sends a query and returns the reply as scripts show it.
func (p *play) ask(name, query string) string {
	p.t.Helper()
	r := httptest.NewRequest(http.MethodGet, servicePath, nil)
	asked := p.expand(query)
	r.URL.RawQuery = asked
	r.Header.Set(headerRequestID, "id")
	r.Header.Set(headerIdempotencyKey, uuid.NewString())
	if p.repeat != nil {
		r.Header.Set(headerBalancerRepeats, uuid.NewString())
	}
	first := r // the late copy always has the Curve form
	if p.rest {
		first = asJSONRequest(p.t, asked)
		maps.Copy(first.Header, r.Header)
	}

	applied, reads := p.world.fsm.Applied(), p.world.reads()
	response := do(p.handler, first)
	text := body(p.t, response)
	if p.count != nil {
		p.count(r.URL.Query().Get("Action"), p.world.reads()-reads)
	} else if reachedLog := p.world.fsm.Applied() > applied; reachedLog {
		p.repeatAtTheEnd(r, text)
	}
	if p.repeat != nil {
		p.repeat(r, text)
	}
	p.check(query, response, text)
	checkDescribed(p.t, asked, response.StatusCode, text)
	var reply struct {
		Code      client.Code
		UUID      string
		Snapshots []struct{ UUID string }
	}
	if err := json.Unmarshal([]byte(text), &reply); err != nil {
		p.t.Fatalf("%s: %v in %s", query, err, text)
	}
	if name != "" {
		p.uuids[name] = reply.UUID
		for i, n := range reply.Snapshots {
			p.uuids[fmt.Sprint(name, i+1)] = n.UUID
		}
	}

	if p.count != nil {
		return ""
	}
	status := response.StatusCode
	if p.rest {
		status = reply.Code.HTTPStatus() // the scripts record that of the Curve form
	}
	return strconv.Itoa(status) + " " + p.collapse(asked, text)
}

// repeatAtTheEnd sends a late copy of a request after the script. That must get the same reply, and change nothing.
func (p *play) repeatAtTheEnd(r *http.Request, first string) {
	request, _ := actions.ParseCurve(arguments.ParseCurve(r.URL.RawQuery), epoch) // the server has accepted it
	stale := strings.Contains(first, "has not advanced")                          // not final: a real leader cuts the writer, and retries
	if stale || !request.Action.Keyed {
		return
	}

	w, handler := p.world, p.handler
	p.t.Cleanup(func() {
		applied := w.fsm.Applied()
		if late := body(p.t, do(handler, r)); late != first || w.fsm.Applied() != applied {
			p.t.Errorf("a late copy of %.200s added %d log entries, and got\n%.500s, but the first got\n%.500s", r.URL.RawQuery, w.fsm.Applied()-applied, late, first)
		}
	})
}

// wellFormed reports whether a recorded request relies on none of the Curve form's own syntax.
func wellFormed(query, reply string) bool {
	_, err := url.ParseQuery(query)
	return err == nil && !strings.HasPrefix(reply, "400") && !strings.Contains(reply, `"Warnings"`)
}

// asJSONRequest translates a query of the Curve form.
func asJSONRequest(t *testing.T, query string) *http.Request {
	values := arguments.ParseCurve(query)
	action, object := values["Action"].Text, map[string]any{}
	for name, shape := range actionNamed(action).Shapes {
		_, given := values[name]
		switch value := values[name].Text; {
		case values.Has(name + ".1"):
			var list []string
			for i := 1; values.Has(fmt.Sprint(name, ".", i)); i++ {
				list = append(list, values[fmt.Sprint(name, ".", i)].Text)
			}
			object[name] = list
		case !given:
		case shape == arguments.Document:
			object[name] = json.RawMessage(value)
		case shape == arguments.Commas:
			object[name] = strings.Split(value, ",")
		case shape == arguments.Lines:
			object[name] = strings.Split(value, "\n")
		default:
			object[name] = value
		}
	}

	encoded, err := json.Marshal(object)
	if err != nil {
		t.Fatalf("%s: %v", query, err)
	}
	return post(action, string(encoded))
}

// check verifies the properties of a response that scripts do not record.
func (p *play) check(query string, response *http.Response, text string) {
	p.t.Helper()
	for name, want := range map[string]string{
		"Content-Type": "application/json", "Content-Length": strconv.Itoa(len(text)), headerRequestID: "id",
	} {
		if got := response.Header.Get(name); got != want {
			p.t.Errorf("%s: %s is %q, want %q", query, name, got, want)
		}
	}
	if strings.Contains(text, "null") {
		p.t.Errorf("%s: null in %s", query, text)
	}
}

var placeholder = regexp.MustCompile(`\{(\w+?)(\d*)\}`)

// expand puts values into the placeholders of a query.
func (p *play) expand(query string) string {
	return placeholder.ReplaceAllStringFunc(afterCrowd(query, p.crowd), func(text string) string {
		if id, ok := p.uuids[strings.Trim(text, "{}")]; ok {
			return id
		}
		m := placeholder.FindStringSubmatch(text)
		n, err := strconv.Atoi(m[2])
		if err != nil {
			p.t.Fatalf("%s in %s has no value", text, query)
		}
		p.long = append(p.long, text, strings.Repeat(m[1], n))
		return strings.Repeat(m[1], n)
	})
}

var (
	anyUUID = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)
	lists   = strings.NewReplacer(`[{`, "[\n  {", `},{`, "},\n  {", `}]`, "}\n]")
)

// collapse puts placeholders in place of values, and the elements of lists on
// lines of their own.
func (p *play) collapse(asked, text string) string {
	text = strings.TrimSuffix(text, "\n")
	for i := 0; i < len(p.long); i += 2 {
		text = strings.ReplaceAll(text, p.long[i+1], p.long[i])
	}
	for name, id := range p.uuids {
		if id != "" {
			text = strings.ReplaceAll(text, id, "{"+name+"}")
		}
	}
	for _, id := range anyUUID.FindAllString(text, -1) {
		if id != exampleUUID && !strings.Contains(asked, id) {
			p.t.Errorf("a UUID has no name in %s", text)
		}
	}
	return lists.Replace(text)
}

// exampleUUID is the sample UUID in error details.
const exampleUUID = "26ffe85b-55e8-46c4-8823-0104fcf9b362"

// event simulates a background event.
func (p *play) event(words []string) {
	p.t.Helper()
	number := func(i int) int {
		n, err := strconv.Atoi(words[i])
		if err != nil {
			p.t.Fatalf("%v: %v", words, err)
		}
		return n
	}
	switch words[0] {
	case "cluster": // cluster <snapshots per volume> <retention>: start a new cluster
		p.begin(func(s *fsm.Settings) { s.SnapshotLimit, s.Retention = number(1), uint64(number(2)) })
	case "pool": // pool <name>: one copyset on a new chunkserver; the default pool must come first
		cs := p.world.must(p.t, fsm.RegisterChunkserver{Store: uuid.New(), Address: "test", Pools: true}).(fsm.Chunkserver)
		copysets := []chunk.Copyset{{Epoch: 1, Members: []chunk.Member{{Chunkserver: cs.ID, State: chunk.InSync}}}}
		if words[1] == fsm.DefaultPool {
			p.world.must(p.t, fsm.CreatePool{Name: words[1], Copysets: copysets})
			break
		}
		p.world.fsm.View(func(s *fsm.State) error {
			copysets[0].ID, _, _ = s.NextRange()
			return nil
		})
		p.world.must(p.t, fsm.AddPool{Name: words[1], Replicas: 1, Copysets: copysets})
	case "chunkserver": // chunkserver [host zone]
		cs := p.world.must(p.t, fsm.RegisterChunkserver{Store: uuid.New(), Address: "test", Pools: true}).(fsm.Chunkserver)
		if len(words) > 1 {
			p.world.must(p.t, fsm.LocateChunkserver{Chunkserver: cs.ID, Host: words[1], Zone: words[2]})
		}
	case "degrade": // copyset 0 gets a second replica on chunkserver 2, which then becomes stale
		for i, state := range []chunk.MemberState{chunk.Syncing, chunk.InSync, chunk.Out} {
			set := chunk.Copyset{Epoch: chunk.Epoch(2 + i), Primary: 1, Replicas: 2, Members: []chunk.Member{{Chunkserver: 1, State: chunk.InSync}, {Chunkserver: 2, State: state}}}
			p.world.must(p.t, fsm.Reconfigure{Copysets: []chunk.Copyset{set}, Time: 1})
		}
	case "attach": // attach <path> [snapshot]
		attach := fsm.Attach{Path: words[1], Gateway: "test"}
		if len(words) > 2 {
			attach.Snapshot, attach.ReadOnly = words[2], true
		}
		p.world.must(p.t, attach)
	case "claim": // claim <word that names a reservation>
		p.world.must(p.t, fsm.Claim{Reservation: uuid.MustParse(p.uuids[words[1]]), Gateway: "g"})
	case "move": // move <path> <pool>
		p.world.must(p.t, fsm.BeginMove{Path: words[1], Pool: words[2], Mover: uuid.MustParse(exampleUUID)})
	case "flatten": // flatten <path> <percent>
		v := p.world.volume(p.t, words[1])
		p.world.must(p.t, fsm.FlattenProgress{Volume: v.ID, Percent: number(2)})
		if number(2) == 100 {
			p.world.must(p.t, fsm.FlattenDone{Volume: v.ID})
		}
	case "purge": // purge <path> <percent>
		var purge fsm.Purge
		if err := p.world.fsm.View(func(s *fsm.State) (err error) {
			purge, err = s.Purge(p.world.volume(p.t, words[1]).ID)
			return err
		}); err != nil {
			p.t.Fatal(err)
		}
		p.world.must(p.t, fsm.PurgeProgress{Snapshots: purge.Snapshots, Percent: number(2)})
		if number(2) == 100 {
			p.world.must(p.t, purge.Done())
		}
	case "takes": // takes <user> <GiB>
		p.world.must(p.t, fsm.NoteSpace{Users: []fsm.Taken{{User: words[1], Space: uint64(number(2)) << 30}}})
	case "measured": // it is known what volumes take
		p.world.measured = true
	case "movers": // a node can run moves
		p.world.movers = true
	case "clock": // clock <microseconds>: it goes on to that
		p.world.must(p.t, fsm.Tick{Clock: uint64(number(1))})
	default:
		p.t.Fatalf("%v: no such event", words)
	}
}
