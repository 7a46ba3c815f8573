package page

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

var quotaColumns = columns[client.Quota]{
	text: func(q client.Quota) []string { return []string{q.User} },
	orders: map[string]func(a, b client.Quota) int{
		"name": byName(func(q client.Quota) string { return q.User }),
		"size": by(func(q client.Quota) uint64 { return q.Size }),
		"used": by(func(q client.Quota) uint64 { return *cmp.Or(q.Used, new(uint64)) }),
	},
}

// quotas lists the usage and quotas of all users or, for an ordinary user, that user's own.
func (p *page) quotas(w http.ResponseWriter, r *http.Request, v *visitor) {
	l := newListing(r)
	rows, err := v.quotas(r.Context())
	if err == nil {
		rows, err = quotaColumns.arrange(l, each(rows))
	}
	p.showList(w, r, v, "Quotas", l, rows, err)
}

func (v *visitor) quotas(ctx context.Context) ([]client.Quota, error) {
	if v.Admin {
		reply, err := v.api.ListQuotas(ctx, client.ListQuotasRequest{})
		return reply.Quotas, err
	}
	reply, err := v.api.GetQuota(ctx, client.QuotaRequest{User: v.user()})
	return []client.Quota{reply.Quota}, err
}

// gauge is an amount in bytes and its limit, which is 0 for none.
type gauge struct{ Value, Max uint64 }

// High returns the value from which the gauge is shown as nearly full.
func (g gauge) High() uint64 { return g.Max / 5 * 4 }

var quotaAction = action{
	Title: "Set quotas", done: "Quotas set.", home: "/quotas",
	Says: "A user over quota cannot create volumes, snapshots or clones, or extend a volume. Existing volumes stay writable.",
	Fields: []field{
		{Name: "Name", Label: "User"},
		{Name: "Size", Label: "Total size of volumes", Hint: "Written or not, such as 500G. Leave it empty for no quota.", Optional: true, size: true},
		{Name: "Used", Label: "Space used", Hint: "By volumes and snapshots, before replication. Leave it empty for no quota.", Optional: true, size: true},
	},
	prepare: func(ctx context.Context, v *visitor, form *actionView) error {
		if form.Name == "" {
			return nil
		}
		reply, err := v.api.GetQuota(ctx, client.QuotaRequest{User: form.Name})
		for name, quota := range map[string]uint64{"Size": reply.Quota.MaxSize, "Used": reply.Quota.MaxUsed} {
			if quota > 0 {
				form.field(name).Value = fmt.Sprint(quota>>30, "G")
			}
		}
		return err
	},
	do: func(ctx context.Context, v *visitor, form url.Values) (string, error) {
		gib := make(map[string]uint64)
		for _, name := range []string{"Size", "Used"} {
			if form.Get(name) != "" {
				var err error
				if gib[name], err = sizeOf(form, name); err != nil {
					return "", err
				}
			}
		}
		request := client.SetQuotaRequest{For: form.Get("Name")}
		if gib["Size"] == 0 { // the size quota can only be removed together with the other
			if err := v.api.SetQuota(ctx, request); err != nil {
				return "", err
			}
		}
		request.Size, request.Used = gib["Size"], new(gib["Used"])
		return "/quotas", v.api.SetQuota(ctx, request)
	},
}

// sizeOf returns the size in a form's field, in GiB.
func sizeOf(form url.Values, name string) (uint64, error) {
	var size bytesize.GiB
	err := size.UnmarshalText([]byte(form.Get(name)))
	return uint64(size), err
}
