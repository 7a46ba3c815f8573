package agent

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/internal/durable"
)

// settingsFile, in the node's directory, has the last settings. It exists only while the node has a plan.
const settingsFile = "balancer.json"

// settings is all that the node needs to serve the address without a server's answer.
type settings struct {
	Plan        *inventory.BalancerPlan
	Certificate []byte                  // with its key, in PEM
	Tokens      map[netip.Prefix]string // the secrets whose hashes Plan has
	Addresses   map[string]netip.Addr   // of the DNS names, as last resolved
}

// Forget deletes the last settings and the request of the stopped node with the directory dir, so that it claims no
// address without a server's answer.
func Forget(dir string) error {
	err := removeIfPresent(filepath.Join(dir, settingsFile))
	if dir == balancer.NodeDir {
		return errors.Join(err, removeIfPresent(balancer.RequestFile))
	}
	return err
}

// load reads the last settings. The leader's next plan replaces them, so a failure is only logged.
func (a *Agent) load() {
	var err error
	a.stored, err = os.ReadFile(filepath.Join(a.Dir, settingsFile))
	if err == nil {
		err = json.Unmarshal(a.stored, &a.settings)
	}

	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		a.settings = settings{}
		a.Log.Warn("cannot read the last settings of the cluster's address; waiting for the leader's", "err", err)
	}
	if a.settings.Plan != nil { // these held only while the leader said so
		a.settings.Plan.Yield, a.settings.Plan.Wait = false, false
	}
}

// store writes the settings if they have changed.
func (a *Agent) store() error {
	if a.settings.Plan == nil {
		a.stored = nil
		return removeIfPresent(filepath.Join(a.Dir, settingsFile))
	}

	text, err := json.Marshal(a.settings)
	if err != nil || bytes.Equal(text, a.stored) {
		return err
	}
	if err := durable.WriteFile(filepath.Join(a.Dir, settingsFile), text); err != nil {
		return err
	}
	a.stored = text
	return nil
}

// adopt takes a plan, which may be nil. It keeps the tokens that the plan confirms, and creates one for each other
// client. So the node replaces a token that an administrator has revoked.
func (a *Agent) adopt(plan *inventory.BalancerPlan) {
	if plan == nil {
		a.settings = settings{Addresses: a.settings.Addresses}
		clear(a.offers)
		return
	}

	if previous := a.settings.Plan; previous == nil || previous.Version != plan.Version {
		a.changed = time.Now()
	}

	tokens, offers := make(map[netip.Prefix]string), make(map[netip.Prefix]string)
	for network, hash := range plan.Clients {
		held, offered := a.settings.Tokens[network], a.offers[network]
		switch {
		case hashOf(held) == hash:
			tokens[network] = held
		case hashOf(offered) == hash:
			tokens[network] = offered
		case offered != "":
			offers[network] = offered
		default:
			offers[network], _ = client.NewToken()
		}
	}
	a.settings.Plan, a.settings.Tokens, a.offers = plan, tokens, offers
}

func hashOf(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

func (a *Agent) offeredHashes() map[netip.Prefix]string {
	hashes := maps.Clone(a.offers)
	for network, secret := range hashes {
		hashes[network] = hashOf(secret)
	}
	return hashes
}

// noToken has the form of a secret, but no server accepts it.
var noToken = strings.Repeat("0", 64)

// portTokens returns the tokens for HAProxy. A client that still lacks its token must not get that of a wider entry,
// which may have more rights.
func (s settings) portTokens() map[netip.Prefix]string {
	tokens := maps.Clone(s.Tokens)
	for network := range s.Plan.Clients {
		for wider := range s.Tokens {
			if tokens[network] == "" && wider.Overlaps(network) && wider.Bits() < network.Bits() {
				tokens[network] = noToken
			}
		}
	}
	return tokens
}

// request returns the checked request for the settings.
func (a *Agent) request(ctx context.Context, self netip.Addr) (r balancer.Request, err error) {
	plan := a.settings.Plan
	r = balancer.Request{
		IP: plan.IP, Self: self, Servers: a.servers(ctx), Certificate: a.settings.Certificate, Tokens: a.settings.portTokens(),
		Yield: plan.Yield, Wait: plan.Wait,
	}
	if len(a.settings.Tokens) == len(plan.Clients) {
		r.Version = plan.Version
	}
	if r.Cluster, err = uuid.Parse(plan.Cluster); err != nil {
		return r, err
	}

	if a.Identity == nil {
		return r, a.checkMachine()
	}
	authorities, err := a.Identity.Authorities()
	if err != nil {
		return r, err
	}
	for block, rest := pem.Decode(authorities); block != nil; block, rest = pem.Decode(rest) {
		r.Authorities = append(r.Authorities, block.Bytes)
	}
	return r, r.Check()
}
