package page

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// defaultName is the name of the default pool and of the default class.
const defaultName = "default"

// poolOf returns the name of a volume's pool, or "" for a directory.
func poolOf(f client.FileInfo) string {
	if f.Type != client.Volume {
		return ""
	}
	return cmp.Or(f.Poolset, defaultName)
}

// pools shows the capacity and health of each pool.
func (p *page) pools(w http.ResponseWriter, r *http.Request, v *visitor) {
	pools, err := v.pools(r.Context())
	if err != nil {
		p.fail(w, r, v, err)
		return
	}
	p.show(w, r, http.StatusOK, "pools", view{Title: "Pools", At: "/pools", Visitor: v, Body: struct{ Pools []client.Pool }{pools}})
}

// pools returns all pools.
func (v *visitor) pools(ctx context.Context) ([]client.Pool, error) {
	reply, err := v.api.ListPools(ctx, client.ListPoolsRequest{})
	return sortedPools(reply.Pools), err
}

// sortedPools returns a copy of some pools with the default pool first, which forms preselect, and the others by name.
func sortedPools(pools []client.Pool) []client.Pool {
	return slices.SortedFunc(slices.Values(pools), byName(func(p client.Pool) string { return first(p.Name == defaultName) + p.Name }))
}

// offerPools lets the visitor choose the pool of a new volume, if there is more than one. It omits the
// unavailable pools, unless all are: their volumes can be created, but not written.
func offerPools(ctx context.Context, v *visitor, form *actionView) error {
	pools, err := v.pools(ctx)
	if len(pools) < 2 {
		form.drop("Pool")
		return err
	}
	if available := slices.DeleteFunc(slices.Clone(pools), unavailable); len(available) > 0 {
		pools = available
	}
	form.field("Pool").Options = poolOptions(pools)
	return nil
}

func unavailable(p client.Pool) bool { return p.Health == client.PoolUnavailable }

func poolOptions(pools []client.Pool) (options []option) {
	for _, p := range pools {
		options = append(options, option{p.Name, fmt.Sprintf("%s (%s, %s free)", p.Name, english.Plural(p.Replicas, "replica", ""), bytesize.About(p.Free))})
	}
	return options
}

var createPoolAction = action{
	Title: "Create a pool", Says: "A pool stores its volumes on the drives of one class. Pools of one class share their drives.", done: "Pool created.", home: "/pools",
	Fields: []field{{Name: "Name", Label: "Name", Hint: "For example ssd"}, layoutField},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		return offerLayouts(ctx, v, form, layout{})
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		class, replicas, err := chosenLayout(form)
		if err != nil {
			return "", err
		}
		return "/pools", v.api.CreatePool(ctx, client.CreatePoolRequest{Name: form.Get("Name"), Class: class, Replicas: replicas})
	},
}

var changePoolAction = action{
	Title: "Change the pool", Says: "Replicas are moved, added or removed in the background. The volumes stay usable.", done: "Pool changed.", home: "/pools",
	Fields: []field{layoutField, {Name: "Confirm", Label: "Proceed even if fewer replicas remain, or they span fewer nodes", Check: true}},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		pools, err := v.pools(ctx)
		i := slices.IndexFunc(pools, func(p client.Pool) bool { return p.Name == form.Name })
		if i < 0 {
			return cmp.Or[error](err, &client.Error{Code: client.NotExist, Detail: fmt.Sprintf("pool %s does not exist", form.Name)})
		}
		return offerLayouts(ctx, v, form, layout{cmp.Or(pools[i].Class, defaultName), pools[i].Replicas})
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		class, replicas, err := chosenLayout(form)
		if err != nil {
			return "", err
		}
		return "/pools", v.api.SetPool(ctx, client.SetPoolRequest{Name: form.Get("Name"), Class: class, Replicas: replicas, Confirm: checked(form, "Confirm")})
	},
}

var deletePoolAction = action{
	Title: "Delete the pool", Says: "Only a pool without volumes can be deleted. Volumes in /RecycleBin count too.", Danger: true, done: "Pool deleted.", home: "/pools",
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		return "/pools", v.api.DeletePool(ctx, client.DeletePoolRequest{Name: form.Get("Name")})
	},
}
