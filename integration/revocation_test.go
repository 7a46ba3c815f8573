package integration

import (
	"fmt"
	"strings"
	"testing"
)

// A wayIn gives the user $u access. Each user has an address $ip of its own, in a network $net of its own.
type wayIn struct {
	name        string
	open, works string // scripts
	remains     string // the text by which a command that succeeds must name this way, if it stays open
}

const revocationTools = `
api() { curl -sS -m 5 --cacert admin/ca-cert.pem "https://10.0.0.1:5555/api/$1" "${@:2}" | grep '"Code":"0"'; }
with_token() { api GetQuota -H "Authorization: Bearer $(cat "$u.token")"; }
create_link() { localsnap token create "$u" --login | sed 's/.*#//' >"$u.link"; }
redeem() { echo "secret-of-$u" | sha256sum | cut -c-64 | tr -d '\n' >"$u.token"; api RedeemLogin -H "Authorization: Bearer $(cat "$u.link")" -d "Hash=$(sha256sum <"$u.token" | cut -c-64)"; }
plain() { curl -sS -m 5 --interface "$ip" "http://10.0.0.50:5556/SnapshotCloneService?Version=1.5&User=$u&Action=ListFile&Dir=/" | grep '"Code":"0"'; }
allow() { localsnap cluster address allow "$@"; }
`

var waysIn = []wayIn{
	{"token", `localsnap token create $u >$u.token`, "with_token", "tokens and certificates still work"},
	{"login link", "create_link", "redeem", "tokens and certificates still work"},
	{"used login link", "create_link; redeem", "with_token", "tokens and certificates still work"},
	{"invitation", `localsnap token create $u --invite --balancer 10.0.0.1:5555 >$u.invitation`,
		`(unset XDG_CONFIG_HOME LOCALSNAP_TLS LOCALSNAP_SERVERS; export HOME=$PWD/$u.home; localsnap login $u.invitation && localsnap volume list)`, "tokens and certificates still work"},
	{"certificate", `localsnap cert user $u --ca ca --out $u`, `api GetQuota --cert $u/client-cert.pem --key $u/client-key.pem`, "tokens and certificates still work"},
	{"share", `localsnap cert user $u --ca ca --out $u; localsnap snapshot share /golden@v1 --with $u --user ann`,
		`api Clone --cert $u/client-cert.pem --key $u/client-key.pem -d "File=/golden&Name=v1&Destination=/$u-$RANDOM"`, "tokens and certificates still work"},
	{"plain port", `allow $ip --as $u`, "plain", ""},
	{"plain port, in an equal network", `allow $net --as $u; allow $ip --as $u`, "plain", "stays admitted by the entry"},
	{"plain port, in a network with more rights", `allow $net --as cinder --admin; allow $ip --as $u`, "plain", ""},
	{"plain port, only by its network", `allow $net --as $u`, "plain", ""},
}

// revocations are the commands with which an administrator would end the access of $u.
var revocations = []struct{ name, command string }{
	{"token revoke", `hashes=$(localsnap token list --json | jq -r ".[] | select(.User == \"$u\") | .Hash"); status=0
		for hash in ${hashes:-$u}; do localsnap token revoke $hash || status=1; done; exit $status`},
	{"user disable", `localsnap user disable $u --certificate-only`},
	{"snapshot unshare", `localsnap snapshot unshare /golden@v1 --with $u --user ann`},
	{"node revoke", `localsnap node revoke $u`},
	{"address deny", `localsnap cluster address deny $ip`},
	{"address deny, of the network", `localsnap cluster address deny $net`},
	{"address remove", `test -e removed || localsnap cluster address remove >removed; cat removed`}, // last, because no address remains
}

// TestRevocations crosses each way to get in with each command that ends access. In each cell the access ends, or the
// command fails or names what remains.
func TestRevocations(t *testing.T) {
	s := newAddressSite(t)
	s.admin(`localsnap cluster address set 10.0.0.50; localsnap volume create /golden 1G --user ann; localsnap snapshot create /golden@v1 --user ann`)

	for column, revocation := range revocations {
		in := func(row int, script string) string {
			const first, size = 104, 2 // of the users' networks, which lie between the machines' addresses and the subnet's end
			base := first + size*(column*len(waysIn)+row)
			return fmt.Sprintf("%su=u%d-%d net=10.0.0.%d/31 ip=10.0.0.%d\n%s", revocationTools, column, row, base, base+1, script)
		}

		for row, way := range waysIn {
			s.admin(in(row, "ip address add $ip/24 dev switch; "+way.open))
			if way.works != "redeem" { // a link works only once
				s.awaitAdmin(in(row, way.works))
			}
		}

		outputs := make([]string, len(waysIn))
		for row := range waysIn {
			outputs[row] = s.adminOutput(in(row, "("+revocation.command+") 2>&1 || echo FAILED"))
		}
		s.awaitAdmin(awaitBalancers)

		for row, way := range waysIn {
			outcome := "ends"
			output := outputs[row]
			namesNarrower := strings.Contains(output, "the port still admits")
			switch {
			case !strings.Contains(s.adminOutput(in(row, "if "+way.works+"; then echo WORKS; fi")), "WORKS"):
			case strings.Contains(output, "FAILED"):
				outcome = "the command fails"
			case namesNarrower, way.remains != "" && strings.Contains(output, way.remains):
				outcome = "the command names what remains"
			default:
				outcome = "remains"
				t.Errorf("%s, %s: the access remains after this output:\n%s", revocation.name, way.name, output)
			}
			t.Logf("%-28s %-42s %s", revocation.name, way.name, outcome)
		}
	}
}

// awaitBalancers succeeds once the nodes have replaced each revoked token of the plain port, and loaded the new ones.
const awaitBalancers = `localsnap cluster address show --json >address
	test "$(localsnap token list --json | jq 'map(select(.PlainClient)) | length')" = "$(jq '3 * (.Clients | length)' address)"
	localsnap cluster address show --json | jq -e '.Nodes // [] | all(.Current)'`
