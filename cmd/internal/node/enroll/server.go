package enroll

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/fsm"
)

const (
	// renewWithin is the remaining validity below which a certificate is renewed. A machine can be
	// switched off for that long.
	renewWithin = identity.EnrolledValidity * 2 / 3
	// requestTimeout bounds one request.
	requestTimeout = 10 * time.Second
	// maxSecret is the size limit of a join request, in bytes.
	maxSecret = 256
)

// Metadata is the part of api.Metadata that enrollment needs. A server is the leader only once it has
// applied all entries of earlier terms, so ReadLocal then sees every acknowledged token.
type Metadata interface {
	Do(ctx context.Context, c fsm.Command) (any, error)
	ReadLocal(fn func(*fsm.State) error) error
	Leader() (apiAddress string, self, known bool)
}

// Server serves the routes of the package comment.
type Server struct {
	Metadata Metadata
	Servers  func() []string // API addresses of the metadata servers
	Members  Members
	Jobs     func(context.Context, inventory.Job) error // see coordinator.Coordinator.StartJob
	Identity *identity.Identity
	Log      *slog.Logger

	now func() time.Time // nil means time.Now

	joining sync.Mutex // makes the checks of a join and its command one step
}

// rejection is a failure that a retry does not change.
type rejection struct{ error }

func reject(format string, args ...any) error { return rejection{fmt.Errorf(format, args...)} }

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	status, body := s.serve(r.WithContext(ctx))
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(body) // the client retries if it gets no reply
}

func (s *Server) serve(r *http.Request) (status int, body any) {
	var execute func(*http.Request, time.Time) (Reply, error)
	switch r.Method + " " + r.URL.Path {
	case "GET " + pathAuthorities:
		execute = s.authorities
	case "POST " + pathJoin:
		execute = s.join
	case "POST " + pathCheckIn:
		execute = s.checkIn
	default:
		return http.StatusNotFound, failure{Error: "unknown route"}
	}
	if s.Identity == nil {
		return http.StatusForbidden, failure{Error: "this cluster runs without TLS, so machines need no certificate: start localsnap node with --servers"}
	}
	if r.Method == http.MethodPost {
		if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
			return http.StatusForbidden, failure{Error: "a client certificate is required"}
		}
		if leader, self, _ := s.Metadata.Leader(); !self {
			return http.StatusServiceUnavailable, failure{Error: "this server is not the leader", Leader: leader}
		}
	}
	now := time.Now()
	if s.now != nil {
		now = s.now()
	}
	reply, err := execute(r, now)
	switch {
	case err == nil:
		return http.StatusOK, reply
	case errors.As(err, new(rejection)), errors.As(err, new(*fsm.Error)):
		s.Log.Debug("enrollment: rejected a request", "route", r.URL.Path, "peer", r.RemoteAddr, "err", err)
		return http.StatusForbidden, failure{Error: err.Error()}
	}
	return http.StatusServiceUnavailable, failure{Error: err.Error()}
}

// authorities fails on a server without an issuer, so that no useless token is created.
func (s *Server) authorities(*http.Request, time.Time) (reply Reply, err error) {
	if _, err := s.Identity.Issuer(); err != nil {
		return reply, rejection{err}
	}
	reply.Authorities, err = s.Identity.Authorities()
	return reply, err
}

func (s *Server) join(r *http.Request, now time.Time) (reply Reply, err error) {
	proof := r.TLS.PeerCertificates[0]
	secret, err := io.ReadAll(io.LimitReader(r.Body, maxSecret))
	if err != nil {
		return reply, err
	}
	if _, ok := proof.PublicKey.(*ecdsa.PublicKey); !ok {
		return reply, reject("the machine's key must be an ECDSA key")
	}
	enroll := fsm.EnrollMachine{Hash: sha256.Sum256(secret), Key: identity.KeyID(proof), Time: micros(now)}
	// Check the token first, so that unauthenticated callers cannot append to the Raft log.
	if err := s.Metadata.ReadLocal(func(state *fsm.State) error {
		_, err := state.JoinToken(enroll.Hash, enroll.Key, enroll.Time)
		return err
	}); err != nil {
		return reply, err
	}
	s.joining.Lock()
	defer s.joining.Unlock()
	issuer, err := s.Identity.Issuer()
	if err != nil {
		return reply, rejection{err}
	}
	if err := s.recordSelf(r.Context(), issuer, now); err != nil {
		return reply, err
	}
	if err := s.checkApplicant(r, enroll); err != nil {
		return reply, err
	}
	if reply.Authorities, err = s.Identity.Authorities(); err != nil {
		return reply, err
	}
	until := expiry(issuer, now)
	enroll.Expires = micros(until)
	if reply.Profile, reply.Chain, err = s.sign(r.Context(), enroll, issuer, proof, until); err != nil {
		return reply, err
	}
	if slices.Contains(reply.Roles, string(identity.Server)) {
		reply.Issuer = issuer.PEM()
	}
	reply.Servers = s.Servers()
	s.Log.Info("enrollment: a machine has joined", "name", reply.Name, "roles", reply.Roles, "peer", r.RemoteAddr)
	return reply, nil
}

// checkApplicant applies the checks of an Applicant, unless the request repeats an interrupted join. If
// they pass, it retires the node that the token replaces.
func (s *Server) checkApplicant(r *http.Request, c fsm.EnrollMachine) error {
	var a Applicant
	if text := r.Header.Get(applicantHeader); text != "" {
		if err := json.Unmarshal([]byte(text), &a); err != nil {
			return reject("invalid header %s: %w", applicantHeader, err)
		}
	}
	var token fsm.JoinToken
	var machines []fsm.Machine
	if err := s.Metadata.ReadLocal(func(state *fsm.State) (err error) {
		machines = state.Machines()
		token, err = state.JoinToken(c.Hash, c.Key, c.Time)
		return err
	}); err != nil || token.Key == c.Key {
		return err
	}
	if token.Replace {
		return s.replace(r.Context(), a, token.Profile)
	}
	others := slices.DeleteFunc(machines, func(m fsm.Machine) bool { return m.Key == c.Key })
	return cmp.Or(a.checkSuccessor(token.Profile, others, c.Time), a.checkServer(token.Profile, s.Members))
}

// replace starts the retirement of the dead node whose name an applicant takes.
func (s *Server) replace(ctx context.Context, a Applicant, p fsm.Profile) error {
	if err := a.checkServer(p, without{s.Members, p.Name}); err != nil {
		return err
	}
	err := s.Jobs(ctx, inventory.Job{Kind: inventory.Replace, Name: p.Name, Successor: p.Roles})
	if refused := new(fsm.Error); errors.As(err, &refused) && refused.Kind == fsm.NotExist { // already retired
		return nil
	}
	return err
}

func (s *Server) checkIn(r *http.Request, now time.Time) (reply Reply, err error) {
	holder, err := s.Identity.Caller(*r.TLS, identity.Server, identity.Chunkserver, identity.Gateway)
	if err != nil {
		return reply, rejection{err}
	}
	issuer, noIssuer := s.Identity.Issuer()
	if noIssuer == nil {
		if err := s.recordSelf(r.Context(), issuer, now); err != nil {
			return reply, err
		}
	}
	chain := r.TLS.PeerCertificates
	var machine fsm.Machine
	var known bool
	if err := s.Metadata.ReadLocal(func(state *fsm.State) error {
		machine, known = state.Machine(identity.KeyID(chain[0]))
		reply.Revoked = state.RevokedKeys()
		return nil
	}); err != nil {
		return reply, err
	}
	switch {
	case !known:
		return Reply{}, reject("the metadata has no record of machine %s, for example because it joined after a restored backup", holder.Name)
	case machine.Revoked:
		return Reply{}, reject("machine %s is revoked", machine.Name)
	}
	reply.Profile, reply.Servers = machine.Profile, s.Servers()
	expiring := chain[0].NotAfter.Sub(now) < renewWithin
	if noIssuer != nil {
		if expiring { // the machine still needs the rest of the reply
			s.Log.Error("enrollment: cannot renew a certificate", "name", machine.Name, "err", noIssuer)
		}
		return reply, nil
	}
	until := expiry(issuer, now)
	if expiring && until.After(chain[0].NotAfter) || supersedes(issuer, chain) {
		record := fsm.RecordCertificate{Key: machine.Key, Profile: machine.Profile, Time: micros(now), Expires: micros(until)}
		_, reply.Chain, err = s.sign(r.Context(), record, issuer, chain[0], until)
	}
	return reply, err
}

// supersedes reports whether issuer replaces the one that signed chain. An older issuer does not, or
// certificates would alternate while the operator copies a new one to each server.
func supersedes(issuer *identity.Issuer, chain []*x509.Certificate) bool {
	return len(chain) > 1 && !chain[1].Equal(issuer.Certificate) && !issuer.Certificate.NotBefore.Before(chain[1].NotBefore)
}

// sign applies a command that records a certificate for the key of cert, and then signs that
// certificate.
func (s *Server) sign(ctx context.Context, c fsm.Command, issuer *identity.Issuer, cert *x509.Certificate, until time.Time) (fsm.Profile, []byte, error) {
	value, err := s.Metadata.Do(ctx, c)
	if err != nil {
		return fsm.Profile{}, nil, err
	}
	profile := value.(fsm.Machine).Profile
	chain, err := issuer.Sign(holderOf(profile), profile.Addresses, cert.PublicKey, until)
	return profile, chain, err
}

// recordSelf records this server's own certificate if the issuer signed it and the metadata has no
// record of it. The first machine signs its certificate before the cluster exists.
func (s *Server) recordSelf(ctx context.Context, issuer *identity.Issuer, now time.Time) error {
	own := s.Identity.Certificate()
	if own == nil || now.After(own.NotAfter) {
		return nil
	}
	known := false
	if err := s.Metadata.ReadLocal(func(state *fsm.State) error {
		_, known = state.Machine(identity.KeyID(own))
		return nil
	}); known || err != nil || own.CheckSignatureFrom(issuer.Certificate) != nil {
		return err
	}
	_, err := s.Metadata.Do(ctx, fsm.RecordCertificate{Key: identity.KeyID(own), Profile: profileOf(own), Time: micros(now), Expires: micros(own.NotAfter)})
	return err
}

// expiry returns the end of the validity of a certificate that is signed at the time now.
func expiry(issuer *identity.Issuer, now time.Time) time.Time {
	until := now.Add(identity.EnrolledValidity).Truncate(time.Second)
	if until.After(issuer.Certificate.NotAfter) {
		return issuer.Certificate.NotAfter
	}
	return until
}

func micros(t time.Time) uint64 { return uint64(t.UnixMicro()) }

func holderOf(p fsm.Profile) identity.Holder {
	h := identity.Holder{Name: p.Name}
	for _, role := range p.Roles {
		h.Roles = append(h.Roles, identity.Role(role))
	}
	return h
}

func profileOf(cert *x509.Certificate) fsm.Profile {
	h := identity.HolderOf(cert)
	p := fsm.Profile{Name: h.Name, Addresses: identity.HostsOf(cert)}
	for _, role := range fsm.MachineRoles() {
		if h.Is(identity.Role(role)) {
			p.Roles = append(p.Roles, role)
		}
	}
	return p
}
