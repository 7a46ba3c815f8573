package api

import (
	"net"
	"net/http"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/internal/hosts"
)

var errWebPage = apierror.New(client.InvalidUser, "requests from web pages are not allowed")

// checkOrigin rejects requests that a browser sends on behalf of a web page. Otherwise any site
// could control an unauthenticated cluster on a developer's machine.
func checkOrigin(r *http.Request) error {
	site := r.Header.Get("Sec-Fetch-Site")
	if r.Header.Get("Origin") != "" || site != "" && site != "none" {
		return errWebPage
	}
	// With DNS rebinding the browser sends neither header, so check Host on loopback connections.
	local, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	if !ok || !local.IP.IsLoopback() {
		return nil
	}
	host := hosts.Of(r.Host)
	if net.ParseIP(strings.Trim(host, "[]")) == nil && strings.Contains(host, ".") {
		return apierror.New(client.InvalidUser, "Host %.64q is not allowed on a loopback connection, to prevent DNS rebinding: "+
			"use localhost or 127.0.0.1; a load balancer on this machine must rewrite the header, as deploy/haproxy.cfg does", host)
	}
	return nil
}

// checkBrowser rejects a change that a browser has sent. checkOrigin misses some: a link in a mail and a prefetch look
// like a typed address, and over plain HTTP a page's image has neither of its headers. The web UI calls the API within
// the server, without the browser's headers.
func checkBrowser(r *http.Request, action actions.Action) error {
	if action.ReadOnly || !isBrowser(r) {
		return nil
	}
	return apierror.New(client.InvalidUser, "a browser may not call %s, because a link or a web page could make it do so: "+
		"use curl or the web UI; a program must send no Referer, no Sec-Fetch-Site and no User-Agent with Mozilla/", action.Name)
}

// isBrowser reports whether r has a header that only browsers send. Sec-Fetch-Mode is not among them, because the
// fetch of Node.js sends it too.
func isBrowser(r *http.Request) bool {
	agent := r.UserAgent()
	hasBrowserAgent := strings.HasPrefix(agent, "Mozilla/") && !strings.Contains(agent, "PowerShell/")
	return hasBrowserAgent || r.Header.Get("Sec-Fetch-Site") != "" || r.Referer() != ""
}
