package fsm

import (
	"cmp"
	"slices"
	"strings"
)

// Machines enroll with a join token and then renew their certificates by themselves. The state
// records which tokens and keys are valid. It holds no secret: neither a token nor the key that signs
// certificates. Times are wall-clock microseconds since the epoch, as in certificates.

// Profile is the content of a machine's certificate.
type Profile struct {
	Name      string
	Roles     []string // of MachineRoles
	Addresses []string // IP addresses and DNS names; the machine listens on the first
}

// MachineRoles returns the roles that a machine can be granted.
func MachineRoles() []string { return []string{"server", "chunkserver", "gateway"} }

// Limits of enrollment.
const (
	maxJoinTokens = 1024
	maxMachines   = 8192
	maxAddresses  = 16
)

// Check returns an InvalidArgument error for the first invalid field. Names and addresses appear in
// certificates and configuration files, so they are limited to the characters of host names.
func (p Profile) Check() error {
	if !isHostLike(p.Name, 63, "") {
		return refuse(InvalidArgument, "invalid machine name %.80q: use up to 63 letters, digits, dots, hyphens and underscores", p.Name)
	}
	if len(p.Roles) == 0 {
		return refuse(InvalidArgument, "machine %s needs a role", p.Name)
	}
	for i, role := range p.Roles {
		if !slices.Contains(MachineRoles(), role) || slices.Contains(p.Roles[:i], role) {
			return refuse(InvalidArgument, "role %.80q is unknown or repeated: use %s", role, strings.Join(MachineRoles(), ", "))
		}
	}
	if len(p.Addresses) == 0 || len(p.Addresses) > maxAddresses {
		return refuse(InvalidArgument, "machine %s needs 1 to %d addresses", p.Name, maxAddresses)
	}
	for _, address := range p.Addresses {
		if !isHostLike(address, 253, ":") || strings.Count(address, ":") == 1 {
			return refuse(InvalidArgument, "invalid address %.80q: use an IP address or a DNS name, without a port", address)
		}
	}
	return nil
}

// isHostLike reports whether text has 1 to limit characters, each valid in a host name or in extra.
func isHostLike(text string, limit int, extra string) bool {
	return text != "" && len(text) <= limit && text[0] != '-' && !strings.ContainsFunc(text, func(r rune) bool {
		return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || strings.ContainsRune(".-_"+extra, r))
	})
}

func (p Profile) equal(q Profile) bool {
	return p.Name == q.Name && slices.Equal(p.Roles, q.Roles) && slices.Equal(p.Addresses, q.Addresses)
}

// JoinToken allows one machine to obtain a certificate.
type JoinToken struct {
	Hash TokenHash
	Profile
	Expires uint64
	Key     string `json:",omitempty"` // of the machine that has used the token
	Replace bool   `json:",omitempty"` // its use retires the dead node of the same name
}

func (JoinToken) table() string         { return "joins" }
func (t JoinToken) key() []byte         { return t.Hash[:] }
func (JoinToken) entries() []indexEntry { return nil }

// Machine is the holder of an enrolled key.
type Machine struct {
	Key string // SHA-256 of the public key, in hexadecimal
	Profile
	// Expires is when the last certificate for Key expires. The record is dropped after that.
	Expires uint64
	Revoked bool `json:",omitempty"`
}

func (Machine) table() string { return "machines" }
func (m Machine) key() []byte { return []byte(m.Key) }

func (m Machine) entries() []indexEntry {
	if !m.Revoked {
		return nil
	}
	return []indexEntry{{byRevocation, "", m.Key, ""}}
}

// JoinTokens lists the join tokens, including used and expired ones that have not been dropped yet.
func (s *State) JoinTokens() []JoinToken { return all[JoinToken](s) }

// Machines lists the enrolled machines by name.
func (s *State) Machines() []Machine {
	machines := all[Machine](s)
	slices.SortStableFunc(machines, func(a, b Machine) int { return cmp.Compare(a.Name, b.Name) })
	return machines
}

// Machine returns the machine that has enrolled with key.
func (s *State) Machine(key string) (Machine, bool) { return load[Machine](s, []byte(key)) }

// JoinToken returns the join token with the given hash, if key may use it at the time now.
func (s *State) JoinToken(hash TokenHash, key string, now uint64) (JoinToken, error) {
	t, ok := load[JoinToken](s, hash[:])
	const next = "create another with localsnap node token"
	switch {
	case !ok || now >= t.Expires:
		return t, refuse(NotExist, "the join token is unknown, expired, revoked or from before a cluster restore: %s", next)
	case t.Key != "" && t.Key != key:
		return t, refuse(BadStatus, "the join token has already been used by machine %s: %s", t.Name, next)
	}
	return t, nil
}

// RevokedKeys lists the keys of revoked machines whose certificates may still be valid.
func (s *State) RevokedKeys() (keys []string) {
	s.scan(byRevocation, "", "", func(key, _ []byte) bool {
		keys = append(keys, string(key))
		return true
	})
	return keys
}

// CreateJoinToken adds a join token.
type CreateJoinToken struct {
	Hash    TokenHash
	Profile Profile
	Time    uint64
	Expires uint64
	Replace bool `json:",omitempty" since:"7,drop"` // see JoinToken
}

func (c CreateJoinToken) apply(s *State) (any, error) {
	if err := c.Profile.Check(); err != nil {
		return nil, err
	}
	if held, ok := load[JoinToken](s, c.Hash[:]); ok {
		if !held.equal(c.Profile) {
			return nil, refuse(Exists, "the join token already exists for machine %s", held.Name)
		}
		return nil, nil
	}
	expired := func(t JoinToken) bool { return c.Time >= t.Expires }
	if len(slices.DeleteFunc(s.JoinTokens(), expired)) >= maxJoinTokens {
		return nil, refuse(BadStatus, "there are %d join tokens: revoke some, or wait until they expire", maxJoinTokens)
	}
	s.dropJoinTokens(expired)
	put(s, JoinToken{Hash: c.Hash, Profile: c.Profile, Expires: c.Expires, Replace: c.Replace})
	return nil, nil
}

func (s *State) dropJoinTokens(drop func(JoinToken) bool) {
	for _, t := range s.JoinTokens() {
		if drop(t) {
			remove(s, t)
		}
	}
}

// EnrollMachine binds a join token to Key and returns the new Machine. It revokes earlier machines of
// the same name, which the new one replaces. Until the token expires, it can be repeated with the
// same key.
type EnrollMachine struct {
	Hash    TokenHash
	Key     string
	Time    uint64
	Expires uint64 // of the certificate
}

func (c EnrollMachine) apply(s *State) (any, error) {
	t, err := s.JoinToken(c.Hash, c.Key, c.Time)
	if err != nil {
		return nil, err
	}
	m, err := s.recordMachine(Machine{Key: c.Key, Profile: t.Profile, Expires: c.Expires}, c.Time)
	if err != nil {
		return nil, err
	}
	if t.Key == "" {
		s.succeedNode(t.Name)
	}
	t.Key = c.Key
	put(s, t)
	s.revokeMachines(c.Expires, func(other Machine) bool { return other.Name == t.Name && other.Key != c.Key })
	return m, nil
}

// RecordCertificate records that a certificate exists for a key, and returns the Machine. The leader
// applies it before it renews a certificate, and for the first machine, which needs no token.
type RecordCertificate struct {
	Key     string
	Profile Profile
	Time    uint64
	Expires uint64
}

func (c RecordCertificate) apply(s *State) (any, error) {
	if err := c.Profile.Check(); err != nil {
		return nil, err
	}
	m, err := s.recordMachine(Machine{Key: c.Key, Profile: c.Profile, Expires: c.Expires}, c.Time)
	if err != nil {
		return nil, err
	}
	return m, nil
}

// recordMachine stores m unless its key is revoked. A new machine also drops the expired ones.
func (s *State) recordMachine(m Machine, now uint64) (Machine, error) {
	if m.Key == "" {
		return m, refuse(InvalidArgument, "machine %s has no key", m.Name)
	}
	held, known := s.Machine(m.Key)
	if held.Revoked {
		return m, refuse(BadStatus, "machine %s is revoked", held.Name)
	}
	if !known {
		machines := all[Machine](s)
		expired := slices.DeleteFunc(slices.Clone(machines), func(other Machine) bool { return now <= other.Expires })
		if len(machines)-len(expired) >= maxMachines {
			return m, refuse(BadStatus, "there are %d machines with unexpired certificates, which is the limit", maxMachines)
		}
		for _, other := range expired {
			remove(s, other)
		}
	}
	m.Expires = max(m.Expires, held.Expires)
	put(s, m)
	return m, nil
}

// RevokeMachine revokes the keys and deletes the join tokens of the named machine.
type RevokeMachine struct {
	Name string
	// Until is when a certificate that is issued now would expire. The revocation is retained at
	// least that long, because a restored state may not know of the last renewal.
	Until uint64
}

func (c RevokeMachine) apply(s *State) (any, error) {
	known := false
	named := func(p Profile) bool {
		known = known || p.Name == c.Name
		return p.Name == c.Name
	}
	s.dropJoinTokens(func(t JoinToken) bool { return named(t.Profile) })
	s.revokeMachines(c.Until, func(m Machine) bool { return named(m.Profile) })
	if !known {
		return nil, refuse(NotExist, "no machine or join token has the name %.80q", c.Name)
	}
	return nil, nil
}

func (s *State) revokeMachines(until uint64, revoke func(Machine) bool) {
	for _, m := range all[Machine](s) {
		if revoke(m) && !m.Revoked {
			m.Revoked, m.Expires = true, max(m.Expires, until)
			put(s, m)
		}
	}
}
