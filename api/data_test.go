package api

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/streams"
	"github.com/localsnap/localsnap/api/tunnel"
	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/turn"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/internal/launch"
)

const (
	imageSize = 1 << 40
	badOffset = 1 << 30 // reads of this byte fail
	imagePath = downloadPath + exampleUUID
)

// A fakeImage is every export of a dataRig.
type fakeImage struct {
	nbd.Exports
	nbd.Device
	open, paced, largestRead atomic.Int64
}

func fillImage(p []byte, off int64) []byte {
	for i := range min(len(p), 251) {
		p[i] = byte((off + int64(i)) % 251)
	}
	for n := 251; n < len(p); n *= 2 {
		copy(p[n:], p[:n])
	}
	return p
}

func (f *fakeImage) Open(context.Context, string) (nbd.Device, error) { f.open.Add(1); return f, nil }
func (f *fakeImage) Stat(context.Context, string) (nbd.Info, error)   { return f.Info(), nil }
func (f *fakeImage) Close(bool) error                                 { f.open.Add(-1); return nil }
func (f *fakeImage) Info() nbd.Info                                   { return nbd.Info{Size: imageSize} }
func (f *fakeImage) Life() context.Context                            { return context.Background() }
func (f *fakeImage) Pace(_ context.Context, n int64) error            { f.paced.Add(n); return nil }

func (f *fakeImage) Read(_ context.Context, off, n int64) ([]byte, error) {
	if off <= badOffset && badOffset < off+n {
		return nil, errors.New("unreadable")
	}
	f.largestRead.Store(max(n, f.largestRead.Load()))
	return fillImage(buffer.Take(int(n)), off), nil
}

// A dataRig is a leader without a gateway, and a follower that serves the data routes. It runs in virtual time.
type dataRig struct {
	*world
	t        *testing.T
	isolated atomic.Bool // the leader has lost its majority, but does not know it
	image    fakeImage
	actsAs   atomic.Value // the user of the latest stream
	url      string
	http     *http.Client
	stop     func() // stops the follower

	leaderURL string
	metrics   *prometheus.Registry // of the follower
	logged    lockedBuffer
	reads     atomic.Int64 // the leader's linearizable reads
	crowded   atomic.Bool  // CreateDir waits at the leader
}

type lockedBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// knownMember is a follower whose credential the rig's leader accepts.
type knownMember struct {
	*member
	Credentials
}

func (r *dataRig) Credential() string { return "of a member" }

func (r *dataRig) CheckCredential(_ context.Context, credential string) error {
	if credential != r.Credential() {
		return cluster.ErrCredential
	}
	return nil
}

func (r *dataRig) Read(ctx context.Context, fn func(*fsm.State) error) error {
	r.reads.Add(1)
	for r.isolated.Load() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
	}
	return r.world.Read(ctx, fn)
}

func (r *dataRig) Do(ctx context.Context, c fsm.Command) (any, error) {
	once, _ := c.(fsm.Once) // the follower has added a key
	if _, waits := once.Command.(fsm.CreateDir); waits && r.crowded.Load() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return r.world.Do(ctx, c)
}

func withDataRig(t *testing.T, format uint64, anonymous bool, test func(*testing.T, *dataRig)) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		back, front := memnet.Listen(), memnet.Listen()
		dial := func(ctx context.Context, _, address string) (net.Conn, error) { return memnet.Dial(ctx, address) }
		r := &dataRig{
			world: newWorldOfFormat(t, format, func(*fsm.Settings) {}), t: t,
			url: "http://" + front.Addr().String(), http: &http.Client{Transport: &http.Transport{DialContext: dial}},
		}

		r.leaderURL, r.metrics = "http://"+back.Addr().String(), prometheus.NewRegistry()
		log := slog.New(slog.NewTextHandler(&r.logged, &slog.HandlerOptions{Level: slog.LevelDebug}))
		t.Cleanup(func() {
			if strings.Contains(r.logged.String(), "secret-") {
				t.Errorf("the log has a token:\n%s", &r.logged)
			}
		})

		leader := Server{Metadata: r, Log: log}
		follower := Server{
			Metadata: knownMember{&member{leader: back.Addr().String()}, r}, Dial: memnet.Dial,
			Log: log, Metrics: r.metrics, AnonymousData: anonymous, MaxRequests: 8,
		}
		follower.Exports = func(user string, admin bool) (nbd.Exports, error) {
			r.actsAs.Store(fmt.Sprint(user, " admin=", admin))
			return &r.image, nil
		}
		launch.Run(t, func(ctx context.Context) error { return leader.Run(ctx, back) })
		r.stop = launch.Run(t, func(ctx context.Context) error { return follower.Run(ctx, front) })
		test(t, r)
	})
}

func (r *dataRig) token(t fsm.Token) (secret string) {
	secret = fmt.Sprint("secret-", r.fsm.Applied())
	t.Hash = sha256.Sum256([]byte(secret))
	r.must(r.t, fsm.CreateToken{Token: t})
	return secret
}

// send returns a reply whose body is unread. Each header has the form "Name: value".
func (r *dataRig) send(method, path, token string, headers ...string) *http.Response {
	r.t.Helper()
	request, err := http.NewRequest(method, r.url+path, nil)
	if err != nil {
		r.t.Fatal(err)
	}
	vouch(request.Header, access.Caller{Token: token})
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		request.Header.Set(name, value)
	}

	reply, err := r.http.Do(request)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { reply.Body.Close() })
	return reply
}

// expect checks the statuses of a download and of a WebSocket.
func (r *dataRig) expect(who string, download, webSocket int, token string, headers ...string) {
	r.t.Helper()
	if got := r.send("GET", imagePath, token, headers...).StatusCode; got != download {
		r.t.Errorf("%s: the download has status %d, want %d", who, got, download)
	}

	headers = append(headers, "Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==")
	if got := r.send("GET", tunnel.Path, token, headers...).StatusCode; got != webSocket {
		r.t.Errorf("%s: the WebSocket has status %d, want %d", who, got, webSocket)
	}
}

// stall opens a download and a WebSocket, and reads neither's reply.
func (r *dataRig) stall(token string) {
	r.t.Helper()
	r.send("GET", imagePath, token)

	disk, err := nbd.Client{Dialer: &tunnel.Dialer{HTTP: r.http, Servers: []string{r.url}, Token: token}}.Connect(r.t.Context(), "/v@s")
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { disk.Close() })
	read64KiB := [28]byte{0x25, 0x60, 0x95, 0x13, 25: 1}
	if _, err := disk.Write(read64KiB[:]); err != nil {
		r.t.Fatal(err)
	}
}

func (r *dataRig) expectOpenAfter(d time.Duration, want int64) {
	r.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	if got := r.image.open.Load(); got != want {
		r.t.Errorf("%d streams are open after %v, want %d", got, d, want)
	}
}

func (r *dataRig) expectMetrics(lines ...string) {
	r.t.Helper()
	page := httptest.NewRecorder()
	promhttp.HandlerFor(r.metrics, promhttp.HandlerOpts{}).ServeHTTP(page, httptest.NewRequest("GET", "/", nil))
	for _, line := range lines {
		if !strings.Contains(page.Body.String(), line+"\n") {
			r.t.Errorf("the metrics lack %s", line)
		}
	}
}

func TestDataRights(t *testing.T) {
	withDataRig(t, fsm.Format, false, func(t *testing.T, r *dataRig) {
		r.expect("a cluster without authentication", 401, 401, "")
		r.expect("any token in that cluster", 401, 401, "secret-unknown")

		data := r.token(fsm.Token{User: "ann", Data: true})
		r.expect("no token", 401, 401, "")
		r.expect("an unknown token", 401, 401, "secret-unknown")
		r.expect("an expired token", 401, 401, r.token(fsm.Token{User: "ann", Data: true, Expires: 1}))
		r.expect("an ordinary token", 403, 403, r.token(fsm.Token{User: "ann"}))
		r.expect("an administrator's ordinary token", 403, 403, r.token(fsm.Token{User: "root", Admin: true}))
		r.expect("the web UI's cookie", 401, 401, "", "Cookie: localsnap-token="+data)
		r.expect("a script of a page with a stored password", 403, 403, "", "Origin: "+r.url, "Authorization: Basic "+base64.StdEncoding.EncodeToString([]byte(":"+data)))
		r.expect("a script of a page without a token", 403, 403, "", "Origin: "+r.url)
		r.expect("an origin with an unknown token", 403, 401, "secret-unknown", "Origin: "+r.url)
		r.expect("a link on a page", 403, 403, data, "Sec-Fetch-Site: same-origin")
		if user := r.actsAs.Load(); user != nil {
			t.Errorf("a refused request has reached the gateway as %q", user)
		}

		r.expect("a library that sends an origin", 403, 101, data, "Origin: https://disks.example.com")
		r.expect("a read-only data token", 200, 403, r.token(fsm.Token{User: "ann", Data: true, ReadOnly: true}))
		for user, token := range map[string]string{"ann admin=false": data, "ops admin=true": r.token(fsm.Token{User: "ops", Admin: true, Data: true})} {
			r.expect(user, 200, 101, token)
			if got := r.actsAs.Load(); got != user {
				t.Errorf("the gateway acts as %q, want %q", got, user)
			}
		}
	})
}

func TestDataTokens(t *testing.T) {
	withDataRig(t, fsm.Format, true, func(t *testing.T, r *dataRig) {
		c := client.New(r.url)
		c.HTTP, c.Token = r.http, r.token(fsm.Token{User: "root", Admin: true})
		r.expect("an administrator's token without the right to data", 403, 403, c.Token)

		secret, hash := client.NewToken()
		request := client.CreateTokenRequest{Hash: hash, For: "ann", Data: true}
		if _, err := c.CreateLogin(t.Context(), request); !client.Refused(err, client.InvalidArgument) {
			t.Errorf("a login link with data: %v", err)
		}
		if err := errors.Join(c.CreateToken(t.Context(), request), c.CreateToken(t.Context(), request)); err != nil {
			t.Fatal(err)
		}
		r.expect("a new token", 200, 101, secret)

		request.Data = false
		if err := c.CreateToken(t.Context(), request); !client.Refused(err, client.Exists) {
			t.Errorf("the same secret without data: %v", err)
		}
		listed, err := c.ListTokens(t.Context(), client.ListTokensRequest{})
		if err != nil || listed.Tokens[0].Data == listed.Tokens[1].Data {
			t.Errorf("the list is %+v, %v", listed.Tokens, err)
		}
	})
}

func TestAnonymousDataEndsWithTheFirstToken(t *testing.T) {
	withDataRig(t, fsm.Format, true, func(t *testing.T, r *dataRig) {
		r.expect("a web page", 403, 403, "", "Origin: http://localhost")
		r.expect("an origin with a token that the cluster ignores", 403, 403, "secret-unknown", "Origin: http://localhost")
		r.stall("")
		r.expectOpenAfter(time.Minute, 2)

		r.token(fsm.Token{User: "ann"})
		r.expectOpenAfter(10*time.Second, 0)
		r.expect("no token", 401, 401, "")
	})
}

func TestDataStreamsEndWithTheirToken(t *testing.T) {
	withDataRig(t, fsm.Format, false, func(t *testing.T, r *dataRig) {
		ann := fsm.Token{User: "ann", Data: true}
		revoked, reissued := r.token(ann), r.token(ann)
		r.stall(revoked)
		r.stall(reissued)
		r.stall(r.token(ann))
		r.stall(r.token(fsm.Token{User: "ann", Data: true, Expires: uint64(time.Now().Add(time.Minute).UnixMicro())}))
		r.expectOpenAfter(59*time.Second, 8)
		r.expectOpenAfter(3*time.Second, 6)

		r.must(t, fsm.RevokeToken{Hash: sha256.Sum256([]byte(revoked))})
		r.expectOpenAfter(2*time.Second, 4)

		ann.Hash, ann.ReadOnly = sha256.Sum256([]byte(reissued)), true
		r.must(t, fsm.RevokeToken{Hash: ann.Hash})
		r.must(t, fsm.CreateToken{Token: ann})
		r.expectOpenAfter(2*time.Second, 2)
	})
}

func TestDataStreamsNeedALeader(t *testing.T) {
	withDataRig(t, fsm.Format, false, func(t *testing.T, r *dataRig) {
		token := r.token(fsm.Token{User: "ann", Data: true})
		r.stall(token)

		r.isolated.Store(true)
		r.expectOpenAfter(7*time.Second, 2)
		r.isolated.Store(false)
		r.expectOpenAfter(time.Minute, 2)

		r.isolated.Store(true)
		r.expectOpenAfter(10*time.Second, 0)
		r.expect("without a leader", 503, 503, token)
		r.isolated.Store(false)
		r.expect("with a leader", 200, 101, token)
	})
}

func TestSlowDataStreamsBlockNothing(t *testing.T) {
	withDataRig(t, fsm.Format, false, func(t *testing.T, r *dataRig) {
		var token string
		for _, user := range []string{"ann", "bob"} {
			token = r.token(fsm.Token{User: user, Data: true})
			for range streams.MaxPerUser / 2 {
				r.stall(token)
			}
			r.expect("past the user's limit", 503, 503, r.token(fsm.Token{User: user, Data: true}))
		}
		third := r.token(fsm.Token{User: "cy", Data: true})
		r.expect("past the server's limit", 503, 503, third)
		r.expectOpenAfter(30*time.Second, streams.MaxPerServer)
		r.expectMetrics("localsnap_api_streams 256", `localsnap_api_refused_streams_total{limit="user"} 4`, `localsnap_api_refused_streams_total{limit="server"} 2`)
		if got := r.send("GET", "/api/GetCaller", token).StatusCode; got != 200 {
			t.Errorf("an action has status %d", got)
		}

		r.must(t, fsm.RevokeToken{Hash: sha256.Sum256([]byte(token))})
		r.expectOpenAfter(2*time.Second, streams.MaxPerUser)
		r.expect("after the user's streams have ended", 200, 101, r.token(fsm.Token{User: "bob", Data: true}))

		began := time.Now()
		r.stop()
		if took, open := time.Since(began), r.image.open.Load(); took > time.Second || open > 0 {
			t.Errorf("the shutdown took %v, and left %d streams", took, open)
		}
	})
}

func TestDataDownload(t *testing.T) {
	withDataRig(t, fsm.Format, true, func(t *testing.T, r *dataRig) {
		head := r.send("HEAD", imagePath, "")
		if head.ContentLength != imageSize || r.image.largestRead.Load() != 0 {
			t.Errorf("HEAD returns the length %d, and reads %d bytes", head.ContentLength, r.image.largestRead.Load())
		}

		const rest = 8*maxWindow + 3
		resumed := r.send("GET", imagePath, "", fmt.Sprintf("Range: bytes=%d-", imageSize-rest), "If-Range: "+head.Header.Get("ETag"))
		time.Sleep(time.Minute) // longer than an action may take
		got, err := io.ReadAll(resumed.Body)
		if err != nil || !bytes.Equal(got, fillImage(make([]byte, rest), imageSize-rest)) {
			t.Errorf("the resumed download has %d bytes, or wrong ones: %v", len(got), err)
		}
		if largest, paced := r.image.largestRead.Load(), r.image.paced.Load(); largest > maxWindow || paced != rest {
			t.Errorf("the largest read has %d bytes, and the rate limit has seen %d", largest, paced)
		}

		for _, from := range []int{badOffset, badOffset - 2*maxWindow} {
			failed := r.send("GET", imagePath, "", fmt.Sprintf("Range: bytes=%d-%d", from, badOffset))
			if _, err := io.Copy(io.Discard, failed.Body); !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("a download with a read error ends with %v", err)
			}
		}
		before := r.send("GET", imagePath, "", fmt.Sprintf("Range: bytes=%d-%d", badOffset-100_000, badOffset-1))
		if _, err := io.Copy(io.Discard, before.Body); err != nil {
			t.Errorf("a range that ends before the unreadable byte: %v", err)
		}

		for _, ranges := range []string{"0-1,5-6", fmt.Sprint(imageSize, "-")} {
			if got := r.send("GET", imagePath, "", "Range: bytes="+ranges).StatusCode; got != 416 {
				t.Errorf("the range %s has status %d", ranges, got)
			}
		}
		if got := r.send("GET", downloadPath+"v@s", "").StatusCode; got != 400 {
			t.Errorf("a snapshot's name has status %d", got)
		}

		r.send("GET", imagePath, "")
		r.expectOpenAfter(downloadStall+time.Second, 0)
	})
}

// A stream ends while its snapshot is being opened. The reply can leave before the socket closes, and must not
// look like an empty image.
func TestDataStreamEndsBeforeItsReply(t *testing.T) {
	withDataRig(t, fsm.Format, true, func(t *testing.T, r *dataRig) {
		server := Server{Metadata: r, AnonymousData: true, Exports: func(string, bool) (nbd.Exports, error) { return &r.image, nil }}
		data := server.service(nil).data
		interrupted := data.route(func(ctx context.Context, _ http.ResponseWriter, _ *http.Request, _ stream) error {
			go data.streams.Close()
			<-ctx.Done()
			return context.Cause(ctx)
		})

		socket, _ := net.Pipe()
		reply := httptest.NewRecorder()
		interrupted(reply, httptest.NewRequestWithContext(withConnection(t.Context(), socket), "GET", imagePath, nil), nil)
		if reply.Code != http.StatusServiceUnavailable {
			t.Errorf("the reply has status %d: %q", reply.Code, reply.Body)
		}
	})
}

func TestPageCreatesDataTokens(t *testing.T) {
	t.Parallel()
	admin := browse(t, newWorld(t, func(*fsm.Settings) {}))
	_, text, _ := admin.submit("/do/create-token", "For", "eve", "Admin", "yes")
	admin.submit("/login", "token", copied(text))
	admin.submit("/do/create-token", "For", "ann", "Data", "yes")

	for user, want := range map[string]bool{"ann": true, "eve": false} {
		_, text, _ := admin.get("/tokens?q=" + user)
		if got := strings.Contains(text, `<span class="tag">data</span>`); got != want {
			t.Errorf("the token of %s is listed as a data token: %t", user, got)
		}
	}
}

func TestDownloadsOfferBasicExceptToBrowsers(t *testing.T) {
	withDataRig(t, fsm.Format, false, func(t *testing.T, r *dataRig) {
		for _, test := range []struct {
			path, header string
			want         bool
		}{
			{imagePath, "User-Agent: Wget/1.21", true},
			{imagePath, "User-Agent: Mozilla/5.0 (X11; Linux x86_64)", false},
			{imagePath, "Sec-Fetch-Site: none", false},
			{tunnel.Path, "User-Agent: Wget/1.21", false},
		} {
			challenges := r.send("GET", test.path, "", test.header).Header.Values("WWW-Authenticate")
			if got := strings.Contains(fmt.Sprint(challenges), "Basic"); got != test.want {
				t.Errorf("%s with %s gets the challenges %q", test.path, test.header, challenges)
			}
		}
	})
}

func TestDataRoutesLogTheirSender(t *testing.T) {
	withDataRig(t, fsm.Format, false, func(t *testing.T, r *dataRig) {
		token := r.token(fsm.Token{User: "ann", Data: true})
		claimed := "X-Forwarded-For: " + strings.Repeat("x", 1000) + ", 192.0.2.7"
		r.expect("a forwarded request", 200, 101, token, claimed)
		r.send("GET", "/api/GetCaller", token, claimed)
		synctest.Wait()

		hash := sha256.Sum256([]byte(token))
		for _, message := range []string{"opened for a download", "opened for NBD", "answered"} {
			line := regexp.MustCompile(fmt.Sprintf(`%s.* credential=token:%x peer=\S+ forwarded_for="x{1,160}, 192.0.2.7`, message, hash[:8]))
			if !line.MatchString(r.logged.String()) {
				t.Errorf("the log lacks %s:\n%s", line, &r.logged)
			}
		}
	})
}
