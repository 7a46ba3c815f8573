package setup

import (
	"net"
	"strings"
	"testing"
)

func TestChooseAddress(t *testing.T) {
	t.Parallel()
	const routes = "Iface\tDestination\tGateway\neth0\t00000000\t0100000A\ndocker0\t000011AC\t00000000\n"
	for addresses, want := range map[string]string{
		"eth1=10.0.0.1": "10.0.0.1",
		"docker0=172.17.0.1 eth0=fd00::1 eth0=10.0.0.1": "10.0.0.1",
		"docker0=172.17.0.1 eth0=fd00::1":               "fd00::1",
		"eth1=10.0.0.1 eth2=10.0.1.1":                   "",
		"":                                              "",
	} {
		byInterface := make(map[string][]net.IP)
		for field := range strings.FieldsSeq(addresses) {
			name, ip, _ := strings.Cut(field, "=")
			byInterface[name] = append(byInterface[name], net.ParseIP(ip))
		}
		if got, err := chooseAddress(byInterface, routes); got != want || (err != nil) != (want == "") {
			t.Errorf("%s: got %q, %v; want %q", addresses, got, err, want)
		}
	}
}
