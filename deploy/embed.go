// Package deploy gives the program the shipped files that it runs itself.
package deploy

import _ "embed"

// HAProxy is haproxy.cfg, and HAProxyBadRequest the file haproxy-400.http that it needs in the same directory.
var (
	//go:embed haproxy.cfg
	HAProxy []byte
	//go:embed haproxy-400.http
	HAProxyBadRequest []byte
)
