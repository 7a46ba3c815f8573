package vip

import (
	"net/netip"
	"testing"
)

func TestOnSubnet(t *testing.T) {
	for _, c := range []struct {
		subnet, ip string
		want       bool
	}{
		{"10.0.0.1/24", "10.0.0.50", true},
		{"10.0.0.1/23", "10.0.0.255", true},
		{"10.0.0.1/24", "10.0.0.255", false},
		{"10.0.0.1/24", "10.0.0.0", false},
		{"10.0.0.1/24", "10.0.1.50", false},
		{"10.0.0.1/32", "10.0.0.1", false},
		{"fd00::1/64", "fd00::2", false},
	} {
		if got := OnSubnet(netip.MustParsePrefix(c.subnet), netip.MustParseAddr(c.ip)); got != c.want {
			t.Errorf("OnSubnet(%s, %s) = %v", c.subnet, c.ip, got)
		}
	}
}

func TestInvalidValues(t *testing.T) {
	for _, ip := range []string{"0.0.0.0", "127.0.0.1", "224.0.0.18", "255.255.255.255", "fd00::1", "::ffff:10.0.0.1"} {
		if CheckIP(netip.MustParseAddr(ip)) == nil {
			t.Errorf("accepted the address %s", ip)
		}
	}
	for _, name := range []string{"", "a..b", "-a", "a b", "a\nb", "a:5555", "*.example.com", "10.0.0.1", "${HOME}"} {
		if CheckHost(name) == nil {
			t.Errorf("accepted the name %q", name)
		}
	}
	for _, client := range []string{"", "ann", "0.0.0.0/0", "10.0.0.20/24", "fd00::1", "fd00::/32"} {
		if _, err := ParseClient(client); err == nil {
			t.Errorf("accepted the client %q", client)
		}
	}
}

func TestClientText(t *testing.T) {
	for _, text := range []string{"10.0.0.20", "10.0.1.0/28"} {
		if network, err := ParseClient(text); err != nil || ClientText(network) != text {
			t.Errorf("%s became %s, %v", text, network, err)
		}
	}
}
