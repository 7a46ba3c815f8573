package api

import (
	"net/http"

	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/internal/hangup"
)

var errHungUp = apierror.NoEffect("the client has closed the connection")

// hungUp reports whether the sender of r has closed its connection. Such a sender has given up on the request, and
// may have repeated it elsewhere.
//
// After an outage of a link, a request and the end of its connection arrive together. net/http notices the end in
// another goroutine, and often only after the request has begun. So this function also asks the kernel.
func hungUp(r *http.Request) bool {
	return r.Context().Err() != nil || hangup.Received(socketOf(r))
}
