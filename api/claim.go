package api

import (
	"context"
	"net/http"
	"net/url"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/apierror"
)

// headerClaim carries the actions.Claim of a forwarded request, encoded like a query.
const headerClaim = "Localsnap-Claim"

// newClaim returns the claim for a copy of a request that this server has received from a load balancer.
func newClaim(r *http.Request) actions.Claim {
	id := r.Header.Get(headerBalancerRepeats)
	if id == "" {
		return actions.Claim{}
	}
	return actions.Claim{ID: id, Copy: uuid.NewString()}
}

// refuseOldStamp returns a handler that refuses the requests which the haproxy.cfg of version 0.11.0 has stamped. They all
// have the same ID, so the leader would take each one for a copy of the first.
func (s *service) refuseOldStamp(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(headerBalancerRepeats) != "true" {
			h.ServeHTTP(w, r)
			return
		}

		refusal := apierror.New(client.BadRequest, "the load balancer has the haproxy.cfg of version 0.11.0, which gives requests no ID: install the file of this version")
		s.answer(w, http.StatusBadRequest, requestID(r), "", nil, refusal)
	})
}

func encodeClaim(c actions.Claim) string {
	values := url.Values{"id": {c.ID}, "copy": {c.Copy}}
	if c.Form {
		values.Set("form", "true")
	}
	return values.Encode()
}

func decodeClaim(text string) actions.Claim {
	values, _ := url.ParseQuery(text) // only a server sends the header
	return actions.Claim{ID: values.Get("id"), Copy: values.Get("copy"), Form: values.Has("form")}
}

// formKey is the context key of the actions.Copy of a form of the web UI.
type formKey struct{}

// claimForms gives each form of the web UI a birth and a claim. The UI passes its request's context to its calls of
// the API, so all of them have the form's.
func (s *service) claimForms(ui http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			form := actions.Copy{Birth: s.birthOf(r), Claim: newClaim(r)}
			form.Claim.Form = true
			r = r.WithContext(context.WithValue(r.Context(), formKey{}, form))
		}
		ui.ServeHTTP(w, r)
	})
}
