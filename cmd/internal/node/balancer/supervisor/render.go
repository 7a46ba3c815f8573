package supervisor

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/deploy"
)

// The files in the directory.
const (
	settingsFile    = "cluster.cfg"
	haproxyFile     = "haproxy.cfg"
	badRequestFile  = "haproxy-400.http"
	certificateFile = "balancer.pem"
	authoritiesFile = "ca-cert.pem"
	tokensFile      = "curve-tokens"
	keepalivedFile  = "keepalived.conf"
	priorityFile    = "priority"
	claimFile       = "claim" // the address, for release
)

// haproxySettings has the descriptors in the order of worker.spawn.
const haproxySettings = `global
    stats socket fd@6 level operator
    setenv LOCALSNAP_BIND fd@3
    setenv LOCALSNAP_CURVE_BIND fd@4
    setenv LOCALSNAP_CHECK_BIND fd@5
    setenv LOCALSNAP_CURVE_TOKENS %s
    setenv LOCALSNAP_CERTIFICATE %s
    setenv LOCALSNAP_CA %s
    setenv LOCALSNAP_CLUSTER %s
    setenv LOCALSNAP_VIRTUAL_IP %s
    setenv LOCALSNAP_OWN_IP %s
`

// renderHAProxy returns HAProxy's files for a checked request, by name.
func renderHAProxy(dir directory, r balancer.Request) (map[string][]byte, error) {
	settings := fmt.Appendf(nil, haproxySettings, dir.join(tokensFile), dir.join(certificateFile), dir.join(authoritiesFile), r.Cluster, r.IP, r.Self)
	for i, s := range r.Servers {
		settings = fmt.Appendf(settings, "    setenv LOCALSNAP_SERVER_%d %s\n    setenv LOCALSNAP_NAME_%[1]d %[3]s\n", i+1, s.Address, s.Name)
	}

	var tokens []byte // HAProxy selects the smallest network that matches
	for _, client := range slices.SortedFunc(maps.Keys(r.Tokens), netip.Prefix.Compare) {
		tokens = fmt.Appendf(tokens, "%s %s\n", client, r.Tokens[client])
	}

	// Encoding the certificate again drops all else that its text may contain.
	pair, err := r.KeyPair()
	if err != nil {
		return nil, err
	}
	key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		return nil, err
	}

	if names := pair.Leaf.DNSNames; len(names) > 0 {
		settings = fmt.Appendf(settings, "    setenv LOCALSNAP_CURVE_HOSTS '%s'\n", strings.Join(names, " "))
	}

	return map[string][]byte{
		settingsFile:    settings,
		haproxyFile:     deploy.HAProxy,
		badRequestFile:  deploy.HAProxyBadRequest,
		tokensFile:      tokens,
		authoritiesFile: encodePEM("CERTIFICATE", r.Authorities...),
		certificateFile: append(encodePEM("CERTIFICATE", pair.Certificate...), encodePEM("PRIVATE KEY", key)...),
	}, nil
}

func encodePEM(kind string, blocks ...[]byte) (text []byte) {
	for _, der := range blocks {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})...)
	}
	return text
}

// keepalivedSettings lets a machine succeed a dead holder after three advertisements and a fraction of one, which
// is less than two seconds. The holder repeats its gratuitous ARP, because a client that was cut off with another
// holder has missed the earlier ones.
const keepalivedSettings = `global_defs {
    vrrp_version 3
    max_auto_priority -1
}
track_file standing {
    file %s
}
vrrp_instance localsnap {
    state BACKUP
    interface %s
    virtual_router_id %d
    priority %d
    advert_int 0.5
    garp_master_delay 1
    garp_master_repeat 2
    garp_master_refresh 2
    garp_lower_prio_delay 1
    garp_lower_prio_repeat 2
    higher_prio_send_advert true
    unicast_src_ip %s
    unicast_peer {
%s    }
    virtual_ipaddress {
        %s/32
    }
    track_file {
        standing weight 1
    }
}
`

// basePriority is the priority to which keepalived adds the number in priorityFile.
const basePriority = 1

// renderKeepalived returns keepalived's configuration for a checked request.
func renderKeepalived(dir directory, s site, r balancer.Request) []byte {
	var peers bytes.Buffer
	for _, ip := range s.peers(r) {
		fmt.Fprintf(&peers, "        %s\n", ip)
	}
	if peers.Len() == 0 { // keepalived would fall back to multicast
		peers.WriteString("        127.0.0.1\n")
	}

	router := 1 + int(r.Cluster[0])%255
	return fmt.Appendf(nil, keepalivedSettings, dir.join(priorityFile), s.device, router, basePriority, s.subnet.Addr(), &peers, s.ip)
}

// renderPriority returns the content of priorityFile.
func renderPriority(priority int) []byte {
	if priority == priorityNone {
		return []byte("-254\n") // puts keepalived into the state FAULT
	}
	return fmt.Appendln(nil, priority-basePriority)
}
