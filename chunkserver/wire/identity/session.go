package identity

import (
	"crypto/tls"
	"crypto/x509"
	"maps"
	"slices"
)

// A session is an open connection that must end when its peer's certificate is revoked.
type session struct {
	chain []*x509.Certificate
	end   func()
}

// CheckRevoked returns an error if the peer of an open connection is revoked now. It is cheap enough for each request.
// A nil Identity revokes nothing.
func (i *Identity) CheckRevoked(state tls.ConnectionState) error {
	if i == nil || len(state.PeerCertificates) == 0 {
		return nil
	}
	return i.revocations().check(state.PeerCertificates)
}

// AfterRevocation arranges for [Identity.Watch] to call end once the peer of a connection is revoked. end must not
// block. The caller must call stop when the connection closes.
func (i *Identity) AfterRevocation(state tls.ConnectionState, end func()) (stop func()) {
	if i == nil {
		return func() {}
	}

	s := &session{chain: state.PeerCertificates, end: end}
	i.mu.Lock()
	defer i.mu.Unlock()
	i.sessions[s], i.swept = struct{}{}, nil // the list may have changed since the handshake
	return func() { i.forget(s) }
}

func (i *Identity) forget(s *session) {
	i.mu.Lock()
	defer i.mu.Unlock()
	delete(i.sessions, s)
}

// revocations returns the list in effect. It reloads the other files only if the list has changed.
func (i *Identity) revocations() *revocationList {
	known := i.loaded().revoked
	if fresh, err := readRevoked(i.dir, known); err != nil || fresh == known { // current reports the error
		return known
	}
	return i.current().revoked
}

// endRevokedSessions ends the sessions whose peers are revoked.
func (i *Identity) endRevokedSessions() {
	list := i.revocations()
	for _, s := range i.sessionsToCheck(list) {
		if err := list.check(s.chain); err != nil {
			i.log.Warn("closed a peer's connection", "err", err)
			i.forget(s)
			s.end()
		}
	}
}

// sessionsToCheck returns all sessions, unless the previous call has returned them for the same list.
func (i *Identity) sessionsToCheck(list *revocationList) []*session {
	i.mu.Lock()
	defer i.mu.Unlock()

	if i.swept == list {
		return nil
	}
	i.swept = list
	return slices.Collect(maps.Keys(i.sessions))
}
