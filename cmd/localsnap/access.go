package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"os/user"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/job"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/internal/login/transport"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/cmd/role"
)

// access holds the connection and output flags of commands that call the HTTP API,
// and the client built from them.
type access struct {
	Endpoints   []login.Endpoint `name:"servers" env:"LOCALSNAP_SERVERS" placeholder:"HOST:PORT" help:"Metadata servers, comma-separated, or the https URL of a load balancer. Default: those of this machine, or of your login (env ${env})."`
	User        string           `env:"LOCALSNAP_USER" placeholder:"NAME" help:"User to act as. Default: the owner of the token or certificate, or your login name (env ${env})."`
	credentials `embed:""`
	Timeout     time.Duration `default:"30s" help:"Timeout for each API request, including retries on other servers. Default: ${default}."`
	JSON        bool          `name:"json" help:"Print JSON, with the field names of the HTTP API, instead of tables."`

	Servers []address.Server `kong:"-"` // those of Endpoints, or the default ones; set by connect

	api      *client.Client
	out      io.Writer
	err      io.Writer
	command  string // command name without arguments, such as "volume list"
	noServer error  // set if no request can be sent, as when no server was specified and none runs locally

	warnedOfProxy  bool           // the user knows that the proxy's URL is invalid
	delegates      bool           // a subcommand makes the requests, so this process needs no User
	hasCertificate bool           // the client shows the servers a certificate
	userGiven      bool           // User comes from a flag or the environment
	hasGateway     bool           // the servers are those of this machine's node, which has a gateway
	joined         *joinedCluster // set if this machine is a node whose server, if any, is not running

	diskProxy func() transport.Proxy // the recorded proxy of the command's disk; may be nil
	isRelay   bool                   // the environment is that of whichever command has started the relay, so its proxy does not count
}

// offline is a command that, depending on its flags, does not use the API. It then gets no client.
type offline interface{ needsNoCluster() bool }

// diagnostic is a command that must work without a leader. AfterApply does not ask for the user of its token.
type diagnostic interface{ worksWithoutLeader() }

// AfterApply builds the client from the flags and binds a for the command's Run method.
func (a *access) AfterApply(ctx context.Context, k *kong.Context) error {
	a.out, a.err = k.Stdout, k.Stderr
	a.command = strings.TrimPrefix(commandPath(k.Selected()), k.Model.Name+" ")
	isHolder := a.command == job.HolderCommand
	if isHolder { // it works for the command that the user knows
		a.command = "run"
	}
	if err := a.useTokenVariable(k); err != nil {
		return err
	}
	if c, ok := k.Selected().Target.Addr().Interface().(diskCommand); ok {
		a.useProxyOf(c)
	}
	if c, ok := k.Selected().Target.Addr().Interface().(offline); ok && c.needsNoCluster() {
		k.Bind(a)
		return nil
	}
	_, a.anyDates = k.Selected().Target.Addr().Interface().(*doctorCmd) // it finds out whether the clock or the certificate is wrong
	name, err := a.connect()
	if a.command == "run" && errors.Is(err, errNeedsToken) { // a fork gets no secret, and --try-save can do without
		a.noServer, err = err, nil
	}
	if err != nil {
		return err
	}
	if !isHolder { // run has already warned
		a.warnOfEmptyTokenFile()
	}
	a.userGiven = a.User != ""
	if _, diagnoses := k.Selected().Target.Addr().Interface().(diagnostic); !diagnoses {
		if err := a.findTokenUser(ctx); err != nil {
			return err
		}
	}
	if a.User = cmp.Or(a.User, name); a.User == "" {
		u, err := user.Current()
		if err != nil {
			return fmt.Errorf("cannot determine the user name; specify --user: %w", err)
		}
		a.User = u.Username
	}
	k.Bind(a)
	return nil
}

// userIsOfToken reports whether only the cluster knows the user.
func (a *access) userIsOfToken() bool { return !a.userGiven && a.hasToken() && a.Socket == "" }

func (a *access) warn(text string) { fmt.Fprintln(logWriter{a.err}, "warning:", plain(text)) }

// findTokenUser sets User to the owner of the token, unless the command line sets it. A token takes precedence over a certificate.
func (a *access) findTokenUser(ctx context.Context) error {
	if !a.userIsOfToken() || a.delegates {
		return nil
	}
	who, err := get(ctx, a, a.api.GetCaller, client.CallerRequest{})
	if errors.Is(err, errUnreachable) || ctx.Err() != nil {
		return err
	}
	a.User = cmp.Or(who.User, a.User) // an error recurs in the command's own request
	return nil
}

// connect selects the servers and builds the client. It returns the user name of the certificate, if there is one.
func (a *access) connect() (name string, err error) {
	if len(a.Endpoints) > 0 {
		a.Servers, a.https = login.Addresses(a.Endpoints)
	}
	if len(a.Servers) == 0 && a.Socket == "" {
		var dev []address.Server
		for _, m := range (&role.Dev{APIPort: defaultAPIPort}).Members() {
			dev = append(dev, m.At)
		}
		if err := a.selectDefault(setup.Installed(), dev); err != nil {
			return "", err
		}
	}
	a.proxy = a.proxyRule()
	a.api, name, err = a.client(a.Servers, a.err)
	if err != nil {
		return name, err
	}
	a.api.Warn, a.hasCertificate = a.warn, name != ""
	a.noServer = cmp.Or(a.noServer, a.checkTokenVariable())
	return name, nil
}

// endpoints returns the selected servers as --servers takes them.
func (a *access) endpoints() (texts []string) {
	for _, s := range a.Servers {
		texts = append(texts, login.Endpoint{Server: s, HTTPS: a.writtenAsHTTPS(s)}.String())
	}
	return texts
}

// writtenAsHTTPS reports whether the user or the login names a server by an https URL.
func (a *access) writtenAsHTTPS(s address.Server) bool {
	return a.https && !slices.Contains(a.Endpoints, login.Endpoint{Server: s})
}

// urlOf returns the base URL at which a's client reaches a HOST:PORT.
func (a *access) urlOf(address string) string {
	usesTLS := slices.ContainsFunc(a.api.URLs(), func(url string) bool { return strings.HasPrefix(url, "https://") })
	if usesTLS {
		return transport.URL(address)
	}
	return "http://" + address
}

// errUnreachable means that no server replied. The request may have taken effect.
var errUnreachable = errors.New("no server could be reached")

// action matches the API action name that prefixes errors from package client.
var action = regexp.MustCompile(`^[A-Z][A-Za-z]+: `)

// commandError is an error from package client, prefixed with the name of the
// command instead of the API action.
type commandError struct {
	command string
	error
}

func (e commandError) Error() string {
	return e.command + ": " + action.ReplaceAllString(errorText(e.error), "")
}

func (e commandError) Unwrap() error { return e.error }

// credentialsError marks the error of a request that had a token or a certificate.
type credentialsError struct{ error }

func (e credentialsError) Unwrap() error { return e.error }

// suspendedError is a refusal that lasts until a restore is accepted. A later attempt can succeed, so it has the exit
// code of an unreachable cluster.
type suspendedError struct{ error }

func (e suspendedError) Unwrap() error { return e.error }

func (suspendedError) Is(target error) bool { return target == errUnreachable }

// ask runs one API request, limited by --timeout.
func (a *access) ask(ctx context.Context, request func(context.Context) error) error {
	if a.noServer != nil {
		return a.noServer
	}
	limited, cancel := context.WithTimeoutCause(ctx, a.Timeout, fmt.Errorf("no answer within %v", a.Timeout))
	defer cancel()
	finishDiagnosis := a.diagnoseWait(limited)
	err := request(limited)
	leaderless := finishDiagnosis()
	if err == nil {
		return nil
	}
	err = commandError{a.command, err}
	if hasCredentials := a.hasToken() || a.TLS != ""; hasCredentials {
		err = credentialsError{err}
	} else if a.Socket == "" {
		err = a.adviseAnonymous(err)
	}
	if a.trustsSystem() && unknownAuthority(err) {
		return fmt.Errorf("%w; set SSL_CERT_FILE to that authority's certificate or, if it is the cluster's CA, use --tls", err)
	}
	if a.hasCertificate && needsAuthentication(err) { // a server would have seen the certificate
		return fmt.Errorf("%w; a load balancer does not pass your certificate on, so use a token: run localsnap login, or add --token-file", err)
	}
	if namesWrongOwner(err) {
		return a.adviseOwner(limited, err)
	}
	if client.IsSuspended(err) || awaitsAcceptance(err) {
		return suspendedError{err}
	}
	if limited.Err() != nil && ctx.Err() == nil {
		return cmp.Or(leaderless, fmt.Errorf("%w: %w", errUnreachable, err))
	}
	return err
}

// namesWrongOwner reports whether err says that an object belongs to another user than the request has named.
func namesWrongOwner(err error) bool {
	refused, ok := errors.AsType[*client.Error](err)
	return ok && refused.Code == client.InvalidUser && strings.Contains(refused.Detail, " does not belong to ")
}

// needsAuthentication reports whether err says that a request has arrived without any credential.
func needsAuthentication(err error) bool {
	refused, ok := errors.AsType[*client.Error](err)
	return ok && strings.HasPrefix(refused.Detail, "authentication required")
}

// adviseOwner adds advice on --user to a refusal that names the wrong owner, if the caller may act as other users.
func (a *access) adviseOwner(ctx context.Context, refusal error) error {
	who, err := a.api.GetCaller(ctx, client.CallerRequest{})
	switch {
	case err != nil:
		return refusal
	case who.Admin, who.User == "":
		return fmt.Errorf("%w; specify the owner with --user, or use --user root", refusal)
	case who.ForUsers != "":
		return fmt.Errorf("%w; if it belongs to one of your tenants, specify the owner with --user", refusal)
	}
	return refusal
}

// get calls ask for a request that returns a reply.
func get[Request, Reply any](ctx context.Context, a *access, do func(context.Context, Request) (Reply, error), request Request) (reply Reply, err error) {
	err = a.ask(ctx, func(ctx context.Context) error {
		reply, err = do(ctx, request)
		return err
	})
	return reply, err
}

// tell calls ask for a request that returns only an error.
func tell[Request any](ctx context.Context, a *access, do func(context.Context, Request) error, request Request) error {
	return a.ask(ctx, func(ctx context.Context) error { return do(ctx, request) })
}

// missing returns nil if err, the result of looking up object, is NotExist.
// Commands check this before they create an object: create requests are
// idempotent, so the user could mistake an old snapshot for a new one.
func missing(object string, err error) error {
	if err == nil {
		return fmt.Errorf("%s already exists", object)
	}
	if client.Refused(err, client.NotExist) {
		return nil
	}
	return err
}

// pageSize is the number of list entries fetched per request.
const pageSize = 1000

// window holds the pagination flags of list commands.
type window struct {
	Limit  uint64 `placeholder:"N" help:"Maximum number of entries to print. Default: all."`
	Offset uint64 `placeholder:"N" help:"Number of entries to skip."`
}

// collect returns the entries of a list that are in the window. It omits none, even if the list changes meanwhile.
func collect[E any](w window, page func(client.Page) ([]E, error)) ([]E, error) {
	if w.Limit == 0 || w.Limit > pageSize {
		return within(w, client.All(page))
	}

	found, err := page(client.Page{Limit: w.Limit, Offset: w.Offset})
	return append([]E{}, found...), err
}

// within returns the entries that are in the window.
func within[E any](w window, entries iter.Seq2[E, error]) ([]E, error) {
	found, skip := []E{}, w.Offset
	for entry, err := range entries {
		if err != nil {
			return nil, err
		}
		if skip > 0 {
			skip--
			continue
		}

		found = append(found, entry)
		if uint64(len(found)) == w.Limit {
			break
		}
	}
	return found, nil
}

// show prints value as JSON if --json is set, and calls text otherwise.
func (a *access) show(value any, text func(io.Writer) error) error {
	return show(a.out, a.JSON, value, text)
}

// say prints a one-line result, or value if --json is set.
func (a *access) say(value any, format string, args ...any) error {
	return a.show(value, func(w io.Writer) error {
		_, err := fmt.Fprintln(w, plain(fmt.Sprintf(format, args...)))
		return err
	})
}

// Exit codes. Keep them in sync with the description in newParser.
const (
	exitFailed      = 1
	exitUsage       = 2
	exitUnreachable = 3
	exitExpelled    = 4 // the server was removed from its cluster and must not be restarted
)

// errUsage marks an invalid command line. Its text ends the message built by usage.
var errUsage = errors.New("--help")

// usage returns a usage error that points to the help of command.
func usage(command, why string) error {
	if strings.HasSuffix(why, "?") { // the parser suggests a spelling
		return fmt.Errorf("%s See %s %w", why, command, errUsage)
	}
	return fmt.Errorf("%s; see %s %w", why, command, errUsage)
}

func exitCode(err error) int {
	switch {
	case err == nil:
		return 0
	case errors.Is(err, errUsage):
		return exitUsage
	case errors.Is(err, errUnreachable), errors.Is(err, setup.ErrUnreachable):
		return exitUnreachable
	case errors.Is(err, cluster.ErrExpelled):
		return exitExpelled
	}
	return exitFailed
}

// advise appends the next step to an API error. object is the command's operand.
func advise(err error, object string) error {
	var refused *client.Error
	if !errors.As(err, &refused) {
		return err
	}
	advice := map[client.Code]string{
		client.InvalidUser:        "specify the owner with --user and, if the cluster requires authentication, use --tls or --token-file",
		client.UnderSnapshot:      deletionAdvice(refused.Detail, object),
		client.Occupied:           "disconnect its NBD client or disk, or wait for the flatten to finish: localsnap task list",
		client.SnapshotInUse:      "first detach its disks, and flatten or delete its clones: localsnap clone list " + argument(object),
		client.SnapshotLimit:      "delete unneeded snapshots: localsnap snapshot list",
		client.TaskRunning:        "wait for it: localsnap task wait " + argument(object),
		client.SnapshotUnfinished: "wait for it: localsnap snapshot show " + argument(object),
	}[refused.Code]
	_, hadCredentials := errors.AsType[credentialsError](err)
	switch {
	case namesWrongOwner(err):
		advice = "" // ask has named --user, if the caller can use it
	case refused.Code == client.InvalidUser && hadCredentials:
		advice = "" // the caller has used those flags, and only an administrator can use --user
	case needsAuthentication(err):
		advice = "the flags are --token-file, --tls and --socket"
	case strings.HasPrefix(refused.Detail, "the token "), strings.HasPrefix(refused.Detail, "your token "):
		advice = "" // the token is revoked, expired or read-only, so another --user would not help
	}
	if advice == "" || strings.Contains(refused.Detail, "localsnap ") { // Detail already suggests a command
		return err
	}
	return fmt.Errorf("%w; %s", err, advice)
}
