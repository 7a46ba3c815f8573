// Package enroll gives machines their certificates. A new machine presents a join [Token] and its
// key, and receives a certificate that the leader signs with the cluster's [identity.Issuer]. The
// machine then checks in periodically. The reply lists the metadata servers and the revoked keys, and
// carries a new certificate when one is due.
//
// # Protocol
//
// The routes are on the API port of every server:
//
//	GET  /enroll/ca        the root CA certificates; needs no authentication
//	POST /enroll/join      the body is the token's secret, and the client certificate is self-signed;
//	                       the header Localsnap-Applicant is an optional [Applicant] in JSON
//	POST /enroll/check-in  the client certificate is the machine's
//
// Only the leader executes a POST. It is never forwarded, because the TLS handshake is the proof that
// the caller has the key. Other servers reply with 503 and the leader's address.
//
// # Invariants
//
//   - The secret is sent only to a peer that has a server certificate from the pinned CA.
//   - The roles and addresses of a certificate come from the metadata, never from the request.
//   - A certificate is signed only after the metadata has recorded it. A token is bound to one key.
//   - The issuer's key leaves a server only in the reply to a join with the server role.
//   - Only a recorded key is renewed. So neither a certificate from localsnap cert node, nor one that
//     was signed with a stolen issuer, can be exchanged for a new one.
//   - A join that is rejected has neither used its token nor revoked a machine (applicant.go).
package enroll

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"net/netip"
	"strings"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/fsm"
)

const (
	pathAuthorities = "/enroll/ca"
	pathJoin        = "/enroll/join"
	pathCheckIn     = "/enroll/check-in"
)

// Reply is the reply to a join or check-in.
type Reply struct {
	fsm.Profile
	Servers []string // API addresses of the metadata servers
	Revoked []string `json:",omitempty"` // key IDs

	Chain       []byte `json:",omitempty"` // the new certificate and the issuer's; always set for a join
	Authorities []byte `json:",omitempty"` // for a join
	Issuer      []byte `json:",omitempty"` // for a join with the server role
}

// failure is the body of any other reply. Status 503 means that a retry may succeed.
type failure struct {
	Error  string
	Leader string `json:",omitempty"` // API address
}

// Token is what a machine needs to join a cluster. Its name, roles and addresses are stored in the
// metadata, under the hash of Secret.
type Token struct {
	Secret      string
	Fingerprint string   // of the root CA certificates
	Servers     []string // API addresses

	// Profile lets the machine check itself before it uses the token. The cluster ignores it, and
	// older tokens lack it.
	Profile *fsm.Profile `json:",omitempty"`
	// Replace tells the machine that it succeeds a dead node. The cluster ignores this too.
	Replace bool `json:",omitempty"`
	// Storage has the machine's storage addresses, unless its join names others.
	Storage []netip.Addr `json:",omitempty"`
}

// tokenPrefix marks version 1 of the text form. The rest is JSON in unpadded URL-safe base64.
const tokenPrefix = "localsnap1."

func (t Token) String() string {
	text, _ := json.Marshal(t) // strings cannot fail
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(text)
}

// errMalformed does not quote the token, which is a secret.
var errMalformed = errors.New("the join token is incomplete or malformed: pass the whole line that localsnap node token prints")

// ParseToken is the inverse of [Token.String].
func ParseToken(text string) (t Token, err error) {
	encoded, ok := strings.CutPrefix(strings.TrimSpace(text), tokenPrefix)
	data, err := base64.RawURLEncoding.DecodeString(encoded)
	if !ok || err != nil || json.Unmarshal(data, &t) != nil || t.Secret == "" || t.Fingerprint == "" || len(t.Servers) == 0 {
		return Token{}, errMalformed
	}
	if t.Profile != nil && t.Profile.Check() != nil {
		return Token{}, errMalformed
	}
	for _, server := range t.Servers {
		if new(address.Server).UnmarshalText([]byte(server)) != nil {
			return Token{}, errMalformed
		}
	}
	return t, nil
}

// fingerprint returns the SHA-256 of the certificates in a PEM file. For a single certificate, it is
// the usual fingerprint.
func fingerprint(authorities []byte) string {
	sum := sha256.New()
	for block, rest := pem.Decode(authorities); block != nil; block, rest = pem.Decode(rest) {
		sum.Write(block.Bytes)
	}
	return hex.EncodeToString(sum.Sum(nil))
}
