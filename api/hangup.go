package api

import (
	"net/http"

	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/listener"
	"github.com/localsnap/localsnap/internal/hangup"
)

var errHungUp = apierror.NoEffect("the client has closed the connection")

// hungUp reports whether the sender of r has closed its connection. Such a sender has given up on the request, and
// may have repeated it elsewhere. The same holds if this server has reset the connection.
//
// After an outage of a link, a request and the end of its connection arrive together. net/http notices the end in
// another goroutine, and often only after the request has begun. So this function also asks the kernel.
func hungUp(r *http.Request) bool {
	socket := socketOf(r)
	return r.Context().Err() != nil || listener.Below(socket).Stale() || hangup.Received(socket)
}

// abortStale closes a stale connection instead of serving its request. Only the connection of a data stream is still
// open after it has become stale.
func abortStale(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if listener.Below(socketOf(r)).Stale() {
			panic(http.ErrAbortHandler)
		}
		h.ServeHTTP(w, r)
	})
}
