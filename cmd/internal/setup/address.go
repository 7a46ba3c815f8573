package setup

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
)

// OwnAddress returns the address at which other machines most likely reach this one.
func OwnAddress() (string, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return "", err
	}
	byInterface := make(map[string][]net.IP)
	for _, i := range interfaces {
		addresses, _ := i.Addrs() // the interface may be gone
		for _, a := range addresses {
			if ip, ok := a.(*net.IPNet); ok && i.Flags&net.FlagUp != 0 && i.Flags&net.FlagLoopback == 0 && ip.IP.IsGlobalUnicast() {
				byInterface[i.Name] = append(byInterface[i.Name], ip.IP)
			}
		}
	}
	routes, _ := os.ReadFile("/proc/net/route") // without it, a single address still works
	return chooseAddress(byInterface, string(routes))
}

// chooseAddress prefers the interface of the default route, and then IPv4. It does not guess beyond that.
func chooseAddress(byInterface map[string][]net.IP, routes string) (string, error) {
	var all, routed []string
	for name, ips := range byInterface {
		for _, ip := range ips {
			all = append(all, ip.String())
			if strings.Contains(routes, "\n"+name+"\t00000000\t") {
				routed = append(routed, ip.String())
			}
		}
	}
	if len(routed) > 0 {
		all = routed
	}
	if v4 := slices.DeleteFunc(slices.Clone(all), func(ip string) bool { return strings.Contains(ip, ":") }); len(v4) > 0 {
		all = v4
	}
	switch len(all) {
	case 0:
		return "", errors.New("this machine has no network address: specify --address")
	case 1:
		return all[0], nil
	}
	slices.Sort(all)
	return "", fmt.Errorf("this machine has several addresses (%s): choose one with --address", strings.Join(all, ", "))
}
