package page

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/quote"
	"github.com/localsnap/localsnap/internal/vip"
)

var tokenColumns = columns[client.Token]{
	text: func(t client.Token) []string { return []string{t.User, t.Name, t.Hash} },
	orders: map[string]func(a, b client.Token) int{
		"":        byName(func(t client.Token) string { return t.User }),
		"user":    byName(func(t client.Token) string { return t.User }),
		"name":    byName(func(t client.Token) string { return t.Name }),
		"used":    by(func(t client.Token) uint64 { return t.LastUsed }),
		"created": by(func(t client.Token) uint64 { return t.Time }),
	},
}

// tokens lists the tokens.
func (p *page) tokens(w http.ResponseWriter, r *http.Request, v *visitor) {
	l := newListing(r)
	reply, err := v.api.ListTokens(r.Context(), client.ListTokensRequest{})
	if err == nil {
		reply.Tokens, err = tokenColumns.arrange(l, each(reply.Tokens))
	}
	p.showList(w, r, v, "Tokens", l, reply.Tokens, err)
}

var createTokenAction = action{
	Title: "Create a token", Says: "A token authenticates a user in the API, on the command line and here.", home: "/tokens",
	revealed: "Copy it now. The cluster stores only its hash, and cannot show it again.",
	Fields: []field{
		{Name: "For", Label: "User"},
		{Name: "TokenName", Label: "Name, which tells what the token is for", Optional: true},
		{Name: "Admin", Label: "Administrator: may act as any user and manage the cluster", Check: true},
		{Name: "ForUsers", Label: "Tenants that it manages, such as t-*", Optional: true},
		{Name: "ReadOnly", Label: "Read-only: may change nothing, and gets no secrets", Check: true},
		{Name: "Data", Label: "Data: may read and write the content of volumes or, if read-only, download snapshots", Check: true},
		{Name: "Days", Label: "Expires after this many days", Optional: true},
		{Name: "Login", Label: "Create a link instead, which logs in here once, within an hour", Check: true},
	},
	prepare: func(_ context.Context, v *visitor, form *actionView) error {
		if v.Name == "" {
			form.Says += " The first token enables authentication permanently: every client then needs one, including attached disks, Docker and CSI." +
				" It is an administrator's token, so that you can still manage the cluster."
			form.drop("ReadOnly")
			*form.field("Admin") = field{Name: "Admin", Value: "yes", Hidden: true}
		}
		if v.expires != 0 {
			form.Says += " It expires with your own login at the latest, on " + time.UnixMicro(int64(v.expires)).UTC().Format(time.RFC3339) +
				". For a token that lasts longer, run localsnap token create on a node."
		}
		return nil
	},
	reveal: func(ctx context.Context, v *visitor, form url.Values) ([]string, error) {
		secret, hash := client.NewToken()
		request := client.CreateTokenRequest{Hash: hash, For: form.Get("For"), Admin: checked(form, "Admin"), ReadOnly: checked(form, "ReadOnly"), Data: checked(form, "Data")}
		request.Name, request.ForUsers = form.Get("TokenName"), form.Get("ForUsers")
		if text := form.Get("Days"); text != "" {
			days, err := strconv.ParseUint(text, 10, 15)
			if err != nil || days == 0 {
				return nil, errors.New("the expiry must be a number of days, or empty for none")
			}
			request.Seconds = days * 24 * 3600
		}
		if v.Name == "" && (!request.Admin || request.ReadOnly) {
			return nil, errors.New("the first token must be an administrator's, or you would lock yourself out")
		}
		if !checked(form, "Login") {
			return []string{secret}, v.api.CreateToken(ctx, request)
		}
		_, err := v.api.CreateLogin(ctx, request)
		return []string{v.origin + "/login#" + secret}, err
	},
}

var revokeTokenAction = action{
	Title: "Revoke the token", Says: "Clients and browsers that use this token are rejected from now on.", Danger: true, done: "Token revoked.", home: "/tokens",
	prepare: nameIssuedTokens,
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		listed, err := v.api.ListTokens(ctx, client.ListTokensRequest{})
		if err != nil {
			return "/tokens", err
		}
		hash := form.Get("Name")
		if err := v.api.RevokeToken(ctx, client.RevokeTokenRequest{Hash: hash}); err != nil {
			return "/tokens", err
		}

		for _, t := range listed.Tokens {
			if t.Hash == hash && t.PlainClient != "" {
				return "/tokens", errors.New(vip.StillAdmitted(t.PlainClient))
			}
		}
		return "/tokens", nil
	},
}

// nameIssuedTokens tells which tokens stay valid after the revocation of a manager's token.
func nameIssuedTokens(ctx context.Context, v *visitor, form *actionView) error {
	listed, err := v.api.ListTokens(ctx, client.ListTokensRequest{})

	var issued []string
	for _, t := range listed.Tokens {
		if t.Issuer != "" && t.Issuer == form.Name {
			issued = append(issued, fmt.Sprintf("%.16s of %s", t.Hash, t.User))
		}
	}
	if len(issued) > 0 {
		form.Says += fmt.Sprintf(" The tokens that it has issued remain valid: %s. After a theft, run localsnap token revoke %.16s --with-issued instead.",
			strings.Join(issued, ", "), quote.Argument(form.Name))
	}
	return err
}
