package client

import (
	"context"
	"reflect"
)

// A defaultUser is the value of an empty User field while the client has a certain token.
type defaultUser struct {
	token string
	name  string // empty for an administrator or root, who must say for which user a request acts
}

// withUser returns a request whose empty User field has its default. A field with the tag `user:"filter"` has no
// default, because its empty value selects all users.
func (c *Client) withUser(ctx context.Context, request any) (any, error) {
	given := reflect.ValueOf(request)
	field, hasUser := given.Type().FieldByName("User")
	if !hasUser || field.Tag.Get("user") == "filter" || !given.FieldByIndex(field.Index).IsZero() {
		return request, nil
	}

	name, err := c.userOfToken(ctx)
	if err != nil {
		return nil, err
	}

	filled := reflect.New(given.Type()).Elem()
	filled.Set(given)
	filled.FieldByIndex(field.Index).SetString(name)
	return filled.Interface(), nil
}

// userOfToken returns the default for User, or "" if there is none. It asks the cluster once for each token.
func (c *Client) userOfToken(ctx context.Context) (string, error) {
	token := c.token()
	if token == "" {
		return "", nil
	}
	if known := c.user.Load(); known != nil && known.token == token {
		return known.name, nil
	}

	caller, err := c.GetCaller(ctx, CallerRequest{})
	if err != nil {
		return "", err
	}

	found := defaultUser{token: token}
	actsForOthers := caller.Admin || caller.User == "root"
	if !actsForOthers {
		found.name = caller.User
	}
	c.user.Store(&found)
	return found.name, nil
}
