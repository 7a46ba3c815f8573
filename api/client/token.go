package client

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
)

// NewToken generates a random secret and its SHA-256 hash, both in hexadecimal. Register the hash
// with [Client.CreateToken], and give the secret to the user for [Client.Token].
func NewToken() (secret, hash string) {
	random := make([]byte, 32)
	rand.Read(random)
	secret = hex.EncodeToString(random)
	sum := sha256.Sum256([]byte(secret))
	return secret, hex.EncodeToString(sum[:])
}

// CreateToken registers a token. Once the first token exists, every request needs a token or a
// client certificate, even if all tokens are later revoked. Only administrators may call it, and managers for
// their tenants: see [CreateTokenRequest.ForUsers]. [Client.Warn] receives the existing users that become a new manager's tenants,
// and the expiry of a token that must end earlier than asked.
func (c *Client) CreateToken(ctx context.Context, r CreateTokenRequest) error {
	if err := c.checkRestrictions(ctx, r); err != nil {
		return err
	}
	return c.doAndWarn(ctx, "CreateToken", r)
}

// CreateLogin registers the secret of a login link to the web UI. The link works once, within an
// hour. It enables authentication as a token does. Only administrators may call it.
func (c *Client) CreateLogin(ctx context.Context, r CreateTokenRequest) (LoginReply, error) {
	if err := c.checkRestrictions(ctx, r); err != nil {
		return LoginReply{}, err
	}

	reply, err := get[LoginReply](ctx, c, "CreateLogin", r)
	c.warnOfAll(reply.Warnings, err)
	return reply, err
}

// checkRestrictions fails if a leader could ignore the restrictions of r, and create a token with all rights.
func (c *Client) checkRestrictions(ctx context.Context, r CreateTokenRequest) error {
	if r.Seconds == 0 && !r.ReadOnly {
		return nil
	}
	who, err := c.GetCaller(ctx, CallerRequest{})
	if err == nil && who.Format < 8 {
		return &Error{Code: NotSupported, Message: NotSupported.Message(), Detail: "tokens can expire or be read-only once all metadata servers run version 0.5.0: finish the upgrade"}
	}
	return err
}

// Logout revokes the client's own token if a login link has created it. It leaves other tokens valid.
func (c *Client) Logout(ctx context.Context, r CallerRequest) error {
	return c.do(ctx, "Logout", r, &Reply{})
}

// RedeemLogin exchanges the secret of a login link, which must be in [Client.Token], for a token.
func (c *Client) RedeemLogin(ctx context.Context, r RedeemLoginRequest) error {
	return c.do(ctx, "RedeemLogin", r, &Reply{})
}

// RevokeToken invalidates a token or a login link immediately. It fails with [NotExist] for an unknown one.
// Only administrators may call it, and managers for the tokens that [Client.ListTokens] shows them.
// [Client.Warn] receives the tokens that a manager's token has issued, which remain valid.
func (c *Client) RevokeToken(ctx context.Context, r RevokeTokenRequest) error {
	return c.doAndWarn(ctx, "RevokeToken", r)
}

// ListTokens returns all valid tokens and login links, without their secrets. Only administrators and managers
// may call it. A manager sees only those tokens of its tenants that a manager has issued.
func (c *Client) ListTokens(ctx context.Context, r ListTokensRequest) (TokensReply, error) {
	return get[TokensReply](ctx, c, "ListTokens", r)
}

// GetCaller returns the user that the client's token or certificate authenticates.
func (c *Client) GetCaller(ctx context.Context, r CallerRequest) (CallerReply, error) {
	reply, err := get[CallerReply](ctx, c, "GetCaller", r)
	if err == nil {
		c.format.Store(reply.Format) // spares hasFormat a request
	}
	return reply, err
}

// CallerRequest is the request of [Client.GetCaller] and [Client.Logout]. It has no parameters.
type CallerRequest struct{}

// CallerReply is the reply of [Client.GetCaller].
type CallerReply struct {
	Reply
	User  string // the caller's name; empty if the cluster requires no authentication
	Admin bool   // the caller is an administrator

	Cluster string `json:",omitempty"` // UUID of the cluster
	Format  uint64 `json:",omitempty"` // of the cluster's metadata

	ReadOnly bool   `json:",omitempty"` // the caller's token may change nothing
	Data     bool   `json:",omitempty"` // the caller's token may open the content of volumes
	Expires  uint64 `json:",omitempty"` // when the caller's token expires, as in Token
	ForUsers string `json:",omitempty"` // the pattern of the caller's tenants, if the caller is a manager

	// Every user may read these settings of the cluster.
	ClusterName string  `json:",omitempty"` // the cluster's name in messages
	RecycleTime *uint64 `json:",omitempty"` // seconds for which a deleted volume stays in /RecycleBin

	Unaccepted bool `json:",omitempty"` // the metadata was restored, and waits for an administrator's acceptance
}

// KeepsDeletedClones reports whether a volume that moves to /RecycleBin leaves its clones there restorable.
func (r CallerReply) KeepsDeletedClones() bool {
	hasRecycleBin := r.RecycleTime == nil || *r.RecycleTime > 0
	return r.Format >= 16 && hasRecycleBin
}

// CreateTokenRequest is the request of [Client.CreateToken] and [Client.CreateLogin].
type CreateTokenRequest struct {
	Hash  string // SHA-256 of the secret, in hexadecimal; see NewToken
	For   string // user that the token authenticates
	Admin bool   // allow acting as any user and administering the cluster

	ReadOnly bool   `query:"omitzero"` // allow no change, and no access to secrets
	Seconds  uint64 `query:"omitzero"` // lifetime, or 0 for no limit; it ends with the caller's own token at the latest

	Data bool `query:"omitzero" since:"12"` // allow access to the content of volumes; not for a login link

	Name string `query:"omitzero" since:"13"` // tells people what the token is for; need not be unique

	// ForUsers is a pattern such as "t-*". It makes the holder the manager of the matching users, its tenants. A manager
	// acts for its tenants, and sets their quotas, rate limits and tokens, but is not an administrator. Not for a login link.
	ForUsers string `query:"omitzero" since:"17"`
}

// LoginReply is the reply of [Client.CreateLogin].
type LoginReply struct {
	Reply
	URL string // the leader's login page; the link is this, "#" and the secret
}

// RedeemLoginRequest is the request of [Client.RedeemLogin].
type RedeemLoginRequest struct {
	Hash string // of the new token; see NewToken
}

// RevokeTokenRequest is the request of [Client.RevokeToken].
type RevokeTokenRequest struct {
	Hash string // or the token itself; sent in a header, which proxies do not log

	// WithIssued also revokes the tokens that this manager's token has issued, even if it is already revoked itself.
	WithIssued bool `query:"omitzero" since:"17"`
}

func (RevokeTokenRequest) private() {}

// ListTokensRequest is the request of [Client.ListTokens]. It has no parameters.
type ListTokensRequest struct{}

// TokensReply is the reply of [Client.ListTokens].
type TokensReply struct {
	Reply
	Tokens []Token // the registered tokens
}

// Token describes a registered token. The cluster stores only the hash of its secret.
type Token struct {
	Hash  string // the hash of its secret, which identifies it
	User  string // the user for which it acts
	Admin bool   // it has an administrator's rights
	Time  uint64 // creation time in microseconds since the Unix epoch

	Expires  uint64 `json:",omitempty"` // in microseconds since the Unix epoch; 0 for never
	ReadOnly bool   `json:",omitempty"` // it may change nothing
	Data     bool   `json:",omitempty"` // it may open the content of volumes
	Link     bool   `json:",omitempty"` // it is an unused login link
	Session  bool   `json:",omitempty"` // a login link has created it

	Name     string `json:",omitempty"` // the name that its creator has given it
	LastUsed uint64 `json:",omitempty"` // the start of the hour of its last use, like Time; 0 if none is recorded

	Suspended bool `json:",omitempty"` // it is refused until Client.AcceptRestoredAccess

	ForUsers string `json:",omitempty"` // the pattern of the tenants, if it is a manager's token
	Issuer   string `json:",omitempty"` // the hash of the manager's token that has created it, which may be revoked

	// PlainClient is the client of the plain port for which a node has created the token. If the token is revoked,
	// that node creates another. Only [Client.DenyClient] locks the client out.
	PlainClient string `json:",omitempty"`
}
