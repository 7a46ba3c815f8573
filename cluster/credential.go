package cluster

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/url"
	"strings"
)

// ErrCredential means that a credential does not belong to a running member.
var ErrCredential = errors.New("not the credential of a member")

// Credential returns a secret with which this member proves its identity to another one on a
// connection without TLS. It is printable ASCII, and valid until the Node is closed. Members publish
// only the secret's hash, in their handshake.
func (n *Node) Credential() string { return n.secret + " " + url.PathEscape(n.self.ID) }

// CheckCredential returns nil if credential is that of a current member, and ErrCredential if it is
// not. Any other error means that the member could not be queried.
func (n *Node) CheckCredential(ctx context.Context, credential string) error {
	secret, escaped, _ := strings.Cut(credential, " ")
	id, err := url.PathUnescape(escaped)
	member, ok := n.raftMember(id)
	if err != nil || !ok {
		return ErrCredential
	}
	r, err := n.probe(ctx, member)
	if err != nil {
		return fmt.Errorf("check a credential: %w", err)
	}
	if r.SecretHash != hashSecret(secret) {
		return ErrCredential
	}
	return nil
}

func hashSecret(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}
