package fsm

import (
	"net/netip"
	"testing"
)

var (
	testAddress = netip.MustParseAddr("10.0.0.50")
	testClient  = netip.MustParsePrefix("10.0.0.20/32")
)

func offerToken(node string, hash byte, members ...string) RecordClientTokens {
	return RecordClientTokens{Node: node, Hashes: map[netip.Prefix]TokenHash{testClient: {hash}}, Members: members}
}

// withPlainClient returns a state in which m1 has the token 1 for ann's client, and m2 the token 2.
func withPlainClient(t *testing.T) *FSM {
	f := withRestoredImage(t)
	do(t, f, SetAddress{IP: testAddress}, AllowClient{Network: testClient, For: "ann"}, offerToken("m1", 1, "m1", "m2"), offerToken("m2", 2, "m1", "m2"))
	return f
}

func TestTokensOfPlainClients(t *testing.T) {
	for name, c := range map[string]struct {
		commands []Command
		valid    string // the first bytes of the hashes
	}{
		"the same rights again": {[]Command{AllowClient{Network: testClient, For: "ann"}}, "\x01\x02"},
		"another address":       {[]Command{SetAddress{IP: testAddress.Next()}}, "\x01\x02"},
		"another user":          {[]Command{AllowClient{Network: testClient, For: "bob"}}, ""},
		"denied":                {[]Command{AllowClient{Network: testClient}, offerToken("m1", 3, "m1", "m2")}, ""},
		"address removed":       {[]Command{SetAddress{}}, ""},
		"replaced":              {[]Command{offerToken("m1", 3, "m1", "m2")}, "\x02\x03"},
		"offered once revoked":  {[]Command{RevokeToken{Hash: TokenHash{1}}, offerToken("m1", 1, "m1", "m2")}, "\x02"},
		"another node's token":  {[]Command{offerToken("m1", 2, "m1", "m2")}, "\x01\x02"},
		"offered by a stranger": {[]Command{offerToken("m9", 3, "m1", "m2")}, "\x01\x02"},
		"m2 has left":           {[]Command{offerToken("m1", 1, "m1")}, "\x01"},
	} {
		t.Run(name, func(t *testing.T) {
			f := withPlainClient(t)
			do(t, f, c.commands...)

			valid := ""
			must(f.View(func(s *State) error {
				for _, token := range s.Tokens() {
					valid += string(token.Hash[:1])
					if token.User != "ann" || token.Admin || token.Data {
						t.Errorf("the token has other rights: %+v", token)
					}
				}
				return nil
			}))
			if valid != c.valid {
				t.Errorf("valid tokens %q, want %q", valid, c.valid)
			}
		})
	}
}

func TestAddressRefusals(t *testing.T) {
	f := withPlainClient(t)
	refused(t, f, SetAddress{IP: netip.MustParseAddr("fd00::1")}, InvalidArgument)
	refused(t, f, SetAddress{IP: testAddress, Hosts: []string{"a\nb"}}, InvalidArgument)
	refused(t, f, AllowClient{Network: netip.MustParsePrefix("0.0.0.0/0"), For: "ann"}, InvalidArgument)
	refused(t, f, AllowClient{Network: netip.MustParsePrefix("10.0.0.21/32")}, NotExist)

	do(t, f, SetAddress{})
	refused(t, f, AllowClient{Network: testClient, For: "ann"}, BadStatus)
}

func TestRestoreRemovesAddress(t *testing.T) {
	f := withPlainClient(t)
	do(t, f, Revive{Time: 1 << 50, Chunkservers: 1, Restore: true})

	must(f.View(func(s *State) error {
		if a := s.Address(); a.IP.IsValid() || len(a.Clients)+len(s.Tokens()) > 0 {
			t.Errorf("the restore has left %+v and %+v", a, s.Tokens())
		}
		return nil
	}))
}
