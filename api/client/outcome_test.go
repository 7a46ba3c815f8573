package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/retry"
)

func TestClientRemembersAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	type step func(http.ResponseWriter)
	refuse := func(code Code) step {
		return func(w http.ResponseWriter) {
			w.WriteHeader(code.HTTPStatus())
			fmt.Fprintf(w, `{"Code":"%d","Message":"refused"}`, code)
		}
	}
	noEffect := func(w http.ResponseWriter) {
		w.Header().Set(retry.HeaderNoEffect, "true")
		refuse(Stopped)(w)
	}
	lost := func(http.ResponseWriter) { panic(http.ErrAbortHandler) }
	badGateway := func(w http.ResponseWriter) { w.WriteHeader(http.StatusBadGateway) }
	forbidden := func(w http.ResponseWriter) { w.WriteHeader(http.StatusForbidden) } // ends the call

	for name, c := range map[string]struct {
		steps                  []step
		wantUnknown, wantFinal bool
	}{
		"no attempt has an effect":   {[]step{noEffect, noEffect, forbidden}, false, false},
		"lost reply":                 {[]step{lost, noEffect, forbidden}, true, false},
		"net/http hides the loss":    {[]step{noEffect, lost, noEffect, forbidden}, true, false},
		"change of leader":           {[]step{refuse(Stopped), noEffect, forbidden}, true, false},
		"error of a balancer":        {[]step{badGateway, noEffect, forbidden}, true, false},
		"internal error":             {[]step{refuse(Internal)}, true, false},
		"refusal after a loss":       {[]step{lost, refuse(NotExist)}, false, true},
		"revoked token":              {[]step{refuse(InvalidUser)}, false, true},
		"revoked token after a loss": {[]step{lost, refuse(InvalidUser)}, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var served atomic.Int32
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { c.steps[served.Add(1)-1](w) }))
			defer server.Close()

			err := New(server.URL).DeleteFile(t.Context(), DeleteFileRequest{User: "ann", File: "/v"})
			if errors.Is(err, ErrUnknownOutcome) != c.wantUnknown || IsFinalRefusal(err) != c.wantFinal {
				t.Errorf("the change: %v", err)
			}

			served.Store(0)
			if _, err := New(server.URL).ListFile(t.Context(), ListFileRequest{User: "ann", Dir: "/"}); errors.Is(err, ErrUnknownOutcome) {
				t.Errorf("the query: %v", err)
			}
		})
	}
}

func TestUnsentChangeHasAKnownOutcome(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()

	err := New("127.0.0.1:1").DeleteFile(ctx, DeleteFileRequest{User: "ann", File: "/v"})
	if err == nil || errors.Is(err, ErrUnknownOutcome) {
		t.Errorf("the error is %v", err)
	}
}
