// Package client is a Go client for the localsnap HTTP API.
//
// Most programs need only these calls:
//
//	c, err := client.Open(invitation) // the line from "localsnap token create --invite"
//
//	err = c.CreateFile(ctx, client.CreateFileRequest{File: "/db", Size: 10})
//	_, err = c.CreateSnapshot(ctx, client.CreateSnapshotRequest{File: "/db", Name: "monday"})
//	_, err = c.Clone(ctx, client.CloneRequest{File: "/db", Name: "monday", Destination: "/staging"})
//	err = c.Flatten(ctx, client.FlattenRequest{File: "/staging"})
//	err = c.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{File: "/db", Name: "monday"})
//	err = c.DeleteFile(ctx, client.DeleteFileRequest{File: "/db"})
//
// A flatten runs in the background, so call [Client.WaitForFlatten] before you delete the snapshot. [Client.Recover] rolls
// a volume back, [Client.Files] lists a directory, and [Refused] checks the code of an error. Package volumeio reads and
// writes the content of volumes.
//
// Each other action of the API is a method of [Client] too. The fields of its request are the action's parameters, which
// docs/api/README.md describes in full. Paths are absolute. Any metadata server accepts any request.
//
// # Authentication
//
// [Open] and [OpenLogin] set up the servers, TLS and the token. [New] takes only addresses, which is enough for
// "localsnap dev". To use it with another cluster, set [Client.Token], or load the certificate that "localsnap cert user"
// creates into the transport of [Client.HTTP], as its example shows.
//
// The User field of a request names the owner of the object, or "root", who may access all objects. An empty User
// defaults to the user of the client's token. The token of an administrator or of root has no default, so that a
// forgotten tenant is an error. Neither has a filter, such as [SnapshotListRequest],
// in which an empty User selects all users.
//
// # Retries
//
// If a server does not reply, or replies with code [Stopped], the client tries the next one. After
// each round it waits, with exponential backoff and jitter. It stops when it gets a reply, when the
// context ends, or when certificate verification has failed with every server. With a context that
// has no deadline, it retries indefinitely.
//
// The client also retries a load balancer's own replies with status 408, 429 or 5xx. It retries status 404 for up to a
// minute, if the API has answered at that address before.
//
// All attempts of a call have the same Idempotency-Key. So a change of a volume, snapshot, clone or reservation takes
// effect once, even if an abandoned attempt arrives after the call has returned. That needs metadata format 12.
// Other requests can be repeated with the same result, except that [Client.TransferLeadership] without an ID moves
// the leadership again.
//
// Each call has a new key. If it repeats an earlier call that has created a volume, snapshot or clone, it succeeds only
// while that object has the content that a new one would have. See [IsRepeat].
//
// If a change fails although one of its attempts may have taken effect, the error wraps [ErrUnknownOutcome].
package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"reflect"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/retry"
	"github.com/localsnap/localsnap/internal/hosts"
)

const (
	path = "/SnapshotCloneService"

	// tryTimeout limits one attempt. It exceeds the server's request deadline of 10 s.
	tryTimeout = 15 * time.Second
	// minPause and maxPause bound the backoff between rounds over all servers.
	minPause = 50 * time.Millisecond
	maxPause = 2 * time.Second
	// maxIdle is the number of connections that stay open. Further concurrent callers would connect for each request.
	maxIdle = 128
	// maxReply is the largest reply that is read, in bytes.
	maxReply = 256 << 20
)

// Client sends requests to the metadata servers of one cluster. It is safe for concurrent use. When
// the server rejects a request, the method's error wraps an [*Error].
type Client struct {
	// HTTP sends the requests and reuses connections. It may be replaced before the first request.
	HTTP *http.Client
	// Token is the secret that authenticates the caller, if the cluster requires one. See [NewToken].
	Token string
	// ReloadToken, if set, is called when a request is refused with [InvalidUser], or [IsSuspended]. If it returns another
	// token, the client repeats the request, and uses that token from then on.
	ReloadToken func() (string, error)
	// FailIfSuspended makes a request fail at once if [IsSuspended]. Otherwise it waits for the token's acceptance.
	FailIfSuspended bool
	// Warn, if set, receives each warning about a volume, such as that a clone is no longer disposable.
	Warn func(warning string)

	reloaded atomic.Pointer[string]      // replaces Token
	user     atomic.Pointer[defaultUser] // as last seen; see userOfToken
	servers  []string                    // as given to New; see urlOf
	current  atomic.Uint64               // index of the server to try first, modulo len(servers)
	format   atomic.Uint64               // of the cluster's metadata, as last seen; see hasFormat
	foreign  retry.Rule                  // judges the replies that are not the API's
}

// New returns a client for the given metadata servers, each written as host:port or as a URL. The
// client keeps using one server, starting with the first, until that server fails.
//
// For host:port, the client uses TLS if the [http.Transport] of [Client.HTTP] has a setting for it. Otherwise it uses plain
// HTTP, and refuses to send a token to any host but a loopback address. An http:// URL allows that.
func New(servers ...string) *Client {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.DialContext = new(hosts.Dialer).DialContext
	transport.MaxIdleConns, transport.MaxIdleConnsPerHost = maxIdle, maxIdle
	c := &Client{HTTP: &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	for _, s := range servers {
		c.servers = append(c.servers, strings.TrimSuffix(s, "/"))
	}
	return c
}

// CreateFile creates a volume that reads as zeros.
func (c *Client) CreateFile(ctx context.Context, r CreateFileRequest) error {
	return c.do(ctx, "CreateFile", r, new(Reply))
}

// CreateDir creates a directory.
func (c *Client) CreateDir(ctx context.Context, r CreateDirRequest) error {
	return c.do(ctx, "CreateDir", r, new(Reply))
}

// DeleteFile moves a volume to /RecycleBin or removes an empty directory. A volume that is already
// in /RecycleBin is deleted permanently, with its deleted clones. Deleting a path that does not exist succeeds.
func (c *Client) DeleteFile(ctx context.Context, r DeleteFileRequest) error {
	return c.do(ctx, "DeleteFile", r, new(Reply))
}

// ListFile returns one volume or directory, or a page of a directory's entries.
func (c *Client) ListFile(ctx context.Context, r ListFileRequest) (FilesReply, error) {
	return get[FilesReply](ctx, c, "ListFile", r)
}

// Rename moves a volume to another path.
func (c *Client) Rename(ctx context.Context, r RenameRequest) error {
	return c.do(ctx, "Rename", r, new(Reply))
}

// Extend grows a volume. Existing snapshots keep their size.
func (c *Client) Extend(ctx context.Context, r ExtendRequest) error {
	return c.do(ctx, "Extend", r, new(Reply))
}

// RestoreFile moves a volume from /RecycleBin back to its original path.
func (c *Client) RestoreFile(ctx context.Context, r RestoreFileRequest) error {
	return c.do(ctx, "RestoreFile", r, new(Reply))
}

// Children returns the unflattened clones that depend on a volume or snapshot.
func (c *Client) Children(ctx context.Context, r ChildrenRequest) (FilesReply, error) {
	return get[FilesReply](ctx, c, "Children", r)
}

// CreateSnapshot takes a snapshot and returns its UUID.
func (c *Client) CreateSnapshot(ctx context.Context, r CreateSnapshotRequest) (string, error) {
	reply, err := get[UUIDReply](ctx, c, "CreateSnapshot", r)
	return reply.UUID, err
}

// CreateSnapshots snapshots several volumes at one point in time. It creates all snapshots or none.
// If write A was acknowledged before write B was sent to another volume, and B is in its snapshot,
// then A is in its snapshot too.
func (c *Client) CreateSnapshots(ctx context.Context, r CreateSnapshotsRequest) (SnapshotsReply, error) {
	return get[SnapshotsReply](ctx, c, "CreateSnapshots", r)
}

// DeleteSnapshot deletes a snapshot and frees its space in the background. Deleting a snapshot that
// does not exist succeeds. Clones in /RecycleBin that depend on the snapshot are destroyed with it;
// [Client.Children] lists them.
func (c *Client) DeleteSnapshot(ctx context.Context, r DeleteSnapshotRequest) error {
	return c.do(ctx, "DeleteSnapshot", r, new(Reply))
}

// CancelSnapshot exists for compatibility with API version 0.0.6. Snapshots complete immediately,
// so a valid request always fails with [CancelFinished].
func (c *Client) CancelSnapshot(ctx context.Context, r CancelSnapshotRequest) error {
	return c.do(ctx, "CancelSnapshot", r, new(Reply))
}

// GetFileSnapshotInfo returns a page of one user's snapshots.
func (c *Client) GetFileSnapshotInfo(ctx context.Context, r SnapshotInfoRequest) (SnapshotsReply, error) {
	return get[SnapshotsReply](ctx, c, "GetFileSnapshotInfo", r)
}

// GetFileSnapshotList returns a page of the snapshots that match a filter, across users.
func (c *Client) GetFileSnapshotList(ctx context.Context, r SnapshotListRequest) (SnapshotsReply, error) {
	return get[SnapshotsReply](ctx, c, "GetFileSnapshotList", r)
}

// Clone creates a volume from a snapshot or another volume, and returns the UUID of the clone task.
func (c *Client) Clone(ctx context.Context, r CloneRequest) (string, error) {
	reply, err := get[UUIDReply](ctx, c, "Clone", r)
	return reply.UUID, err
}

// CloneVolume is like [Client.Clone], but also returns the ID of the new volume.
func (c *Client) CloneVolume(ctx context.Context, r CloneRequest) (CloneReply, error) {
	return get[CloneReply](ctx, c, "Clone", r)
}

// Recover rolls a volume back to one of its snapshots, and returns the UUID of the rollback task.
// The rollback is complete when Recover returns. Later snapshots are retained.
func (c *Client) Recover(ctx context.Context, r RecoverRequest) (string, error) {
	reply, err := get[UUIDReply](ctx, c, "Recover", r)
	return reply.UUID, err
}

// CheckRecover returns the error that [Client.Recover] would return once the volume is neither attached
// nor reserved. It changes nothing.
func (c *Client) CheckRecover(ctx context.Context, r CheckRecoverRequest) error {
	return c.do(ctx, "CheckRecover", r, new(Reply))
}

// Flatten starts to make a clone independent of its parent. The work continues in the background;
// [Client.WaitForFlatten] follows it. Flattening an independent volume succeeds and does nothing.
func (c *Client) Flatten(ctx context.Context, r FlattenRequest) error {
	return c.do(ctx, "Flatten", r, new(Reply))
}

// GetCloneTasks returns a page of one user's clone and rollback tasks.
func (c *Client) GetCloneTasks(ctx context.Context, r CloneTasksRequest) (TasksReply, error) {
	return get[TasksReply](ctx, c, "GetCloneTasks", r)
}

// GetCloneTaskList returns a page of the tasks that match a filter, across users.
func (c *Client) GetCloneTaskList(ctx context.Context, r CloneTaskListRequest) (TasksReply, error) {
	return get[TasksReply](ctx, c, "GetCloneTaskList", r)
}

// CleanCloneTask removes the record of a finished task.
func (c *Client) CleanCloneTask(ctx context.Context, r CleanCloneTaskRequest) error {
	return c.do(ctx, "CleanCloneTask", r, new(Reply))
}

// GetCloneRefStatus reports whether any clone depends on a volume.
func (c *Client) GetCloneRefStatus(ctx context.Context, r CloneRefStatusRequest) (RefStatusReply, error) {
	return get[RefStatusReply](ctx, c, "GetCloneRefStatus", r)
}

// GetFamily returns a volume together with its ancestors and descendants by cloning.
func (c *Client) GetFamily(ctx context.Context, r FamilyRequest) (FamilyReply, error) {
	return get[FamilyReply](ctx, c, "GetFamily", r)
}

// headed is implemented by every reply type.
type headed interface{ Head() *Reply }

// get calls do and returns the reply, of type R.
func get[R any, P interface {
	*R
	headed
}](ctx context.Context, c *Client, action string, request any) (reply R, err error) {
	err = c.do(ctx, action, request, P(&reply))
	return reply, err
}

// do makes one call.
func (c *Client) do(ctx context.Context, action string, request any, reply headed) error {
	request, err := c.withUser(ctx, request)
	if err != nil {
		return fmt.Errorf("%s: %w", action, err)
	}
	if err := c.checkFormat(ctx, action, reflect.ValueOf(request)); err != nil {
		return err
	}

	var made attempts
	err = c.sendWithToken(ctx, &made, action, request, reply)
	if retry.IsQuery(action) {
		return err
	}
	return made.explain(err)
}

// sendWithToken sends a request, and repeats it if the token was replaced.
func (c *Client) sendWithToken(ctx context.Context, made *attempts, action string, request any, reply headed) error {
	key := uuid.NewString()
	used := c.token()
	err := c.send(ctx, made, action, key, request, reply)
	if !Refused(err, InvalidUser) || !c.replaceToken(used) {
		return err
	}
	return c.send(ctx, made, action, key, request, reply)
}

// replaceToken calls ReloadToken, and reports whether that has returned another token than the refused one.
func (c *Client) replaceToken(refused string) bool {
	if c.ReloadToken == nil {
		return false
	}
	token, unreadable := c.ReloadToken()
	if unreadable != nil || token == "" || token == refused {
		return false
	}

	c.reloaded.Store(&token)
	return true
}

func (c *Client) token() string {
	if token := c.reloaded.Load(); token != nil {
		return *token
	}
	return c.Token
}

// send sends a request and retries it as the package comment describes.
func (c *Client) send(ctx context.Context, made *attempts, action, key string, request any, reply headed) error {
	if len(c.servers) == 0 {
		return fmt.Errorf("%s: the client has no server address", action)
	}
	query, header := encode(action, request), http.Header{"X-Request-Id": {uuid.NewString()}, "Idempotency-Key": {key}}
	if _, ok := request.(interface{ private() }); ok { // URLs appear in errors, and in the logs of proxies
		header.Set("Localsnap-Query", query)
		query = encode(action, struct{}{})
	}
	pause := minPause
	var last error   // most recent failure, preferring one that was not caused by ctx ending
	tlsFailures := 0 // consecutive servers with which certificate verification failed
	for tries := 1; ; tries++ {
		current := c.current.Load()
		err := c.try(ctx, made, c.servers[current%uint64(len(c.servers))], path+"?"+query, header, reply)
		var again *retryable
		if !errors.As(err, &again) {
			if err != nil {
				return fmt.Errorf("%s: %w", action, err)
			}
			c.warn(reply.Head().Warnings)
			return nil
		}
		if IsSuspended(err) {
			c.replaceToken(c.token())
		}
		explainsMore := IsSuspended(err) || !IsSuspended(last) // a server that is down must not hide a suspension
		if last == nil || ctx.Err() == nil && explainsMore {
			last = again.err
		}
		tlsFailures++
		if !certificateRejected(err) {
			tlsFailures = 0
		}
		if tlsFailures == len(c.servers) {
			return fmt.Errorf("%s: TLS certificate rejected: %w", action, again.err)
		}
		c.current.CompareAndSwap(current, current+1)
		if tries%len(c.servers) == 0 {
			sleep(ctx, pause/2+rand.N(pause/2))
			pause = min(2*pause, maxPause)
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%s: %w; last try: %w", action, context.Cause(ctx), last)
		}
	}
}

// warn passes a reply's warning about a volume to Warn. That warning is the last one, and begins with a path.
// The others concern the form of the request, which the caller cannot change.
func (c *Client) warn(warnings string) {
	if _, rest, found := strings.Cut("; "+warnings, "; /"); found && c.Warn != nil {
		c.Warn("/" + rest)
	}
}

// doAndWarn calls an action whose warnings concern no volume, and passes all of them to Warn.
func (c *Client) doAndWarn(ctx context.Context, action string, request any) error {
	var reply Reply
	err := c.do(ctx, action, request, &reply)
	c.warnOfAll(reply.Warnings, err)
	return err
}

// warnOfAll passes the warnings of a call to Warn, unless the call has failed.
func (c *Client) warnOfAll(warnings string, err error) {
	if err == nil && warnings != "" && c.Warn != nil {
		c.Warn(warnings)
	}
}

// certificateRejected reports whether either end of a TLS connection rejected the other's
// certificate.
func certificateRejected(err error) bool {
	var op *net.OpError
	return errors.As(err, new(*tls.CertificateVerificationError)) || errors.As(err, &op) && op.Op == "remote error"
}

// retryable wraps a failure that may not recur with another server or a later attempt.
type retryable struct{ err error }

func (e *retryable) Error() string { return e.err.Error() }
func (e *retryable) Unwrap() error { return e.err }

// try sends a request to one server. target is the path and the query of its URL.
func (c *Client) try(ctx context.Context, made *attempts, address, target string, header http.Header, reply headed) error {
	if err := c.checkTokenIsSafe(); err != nil {
		return err
	}

	server := c.urlOf(address)
	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(made.begin(ctx), http.MethodGet, server+target, nil)
	if err != nil {
		return err
	}
	r.Header = header.Clone()
	if token := c.token(); token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := c.HTTP.Do(r)
	if errors.Is(err, http.ErrSchemeMismatch) || errors.As(err, new(tls.RecordHeaderError)) {
		return fmt.Errorf("%s does not use TLS: use an http:// URL and no client certificate", server)
	}
	if err != nil {
		made.unanswered(err)
		return &retryable{err}
	}
	defer response.Body.Close()

	err = c.read(server, response, reply)
	made.answered(isConclusive(response, err))
	return err
}

// read reads the body of a response, and calls parse.
func (c *Client) read(server string, response *http.Response, reply headed) error {
	body, err := io.ReadAll(io.LimitReader(response.Body, maxReply+1))
	if err != nil {
		return &retryable{fmt.Errorf("read reply from %s: %w", server, err)}
	}
	if len(body) > maxReply {
		return fmt.Errorf("the reply from %s exceeds %d MiB: request fewer entries", server, maxReply>>20)
	}
	return c.parse(server, response.StatusCode, body, reply)
}

// ErrNeedsTLS is wrapped by the error of a request that has reached the TLS port of a server over plain HTTP.
var ErrNeedsTLS = errors.New("requires TLS: use an https:// URL and a client that trusts its certificate")

// parse decodes body into reply. It returns an *Error if the reply's code is not OK.
func (c *Client) parse(server string, status int, body []byte, reply headed) error {
	head := reply.Head()
	*head = Reply{}
	decoded := json.Unmarshal(body, reply) == nil && head.Message != ""
	lacksCode := head.Code == OK && status >= http.StatusMultipleChoices // some balancers send JSON with a message too
	if !decoded || lacksCode {
		err := fmt.Errorf("%s is not a localsnap API server: HTTP status %d", server, status)
		if status == http.StatusBadRequest && bytes.Contains(body, []byte("HTTPS")) { // net/http's reply to plain HTTP on a TLS port
			err = fmt.Errorf("%s %w", server, ErrNeedsTLS)
		}
		if c.foreign.Retries(server, status) {
			return &retryable{err}
		}
		return err
	}

	c.foreign.Answered(server)
	if head.Code == OK {
		return nil
	}
	refused := &Error{head.Code, head.Message, head.Detail, head.RequestID, head.Repeated, head.Suspended, head.DeletedUser}
	if givesUp := head.Suspended && c.FailIfSuspended; head.Code == Stopped && !givesUp {
		return &retryable{refused}
	}
	return refused
}

// sleep returns after d, or earlier if ctx ends.
func sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
}
