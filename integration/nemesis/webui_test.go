package nemesis

import (
	"context"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/localsnap/localsnap/integration/testkit/browsertest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/internal/quote"
)

// A member of a team has only a token and the address of the web UI. The commands that a browser shows there work as they
// are, without root, and with names that a shell would misread.
func TestWebUICommands(t *testing.T) {
	needLong(t)
	testneed.Programs(t, "sudo")
	o := newRunner(startSecureFleet(t))
	const name = `a  b'$(exit 1)"*,=`
	const image, dir = "/team/" + name, "/@" + name
	const disk = dir + "/disk " + name
	o.sh(
		"localsnap volume mkdir /team && localsnap volume mkdir "+quote.Argument(dir),
		"localsnap volume create "+quote.Argument(disk)+" 1G",
		"run "+quote.Argument(image)+" --size 1G --save --with 'web team' -- sh -c 'echo first >/srv/db/version'",

		"unprivileged true && mount -t tmpfs tmpfs /mnt",
		`printf '%s\n' 'Defaults env_keep += "LOCALSNAP_DISKS SSL_CERT_FILE"' '#65534 ALL=(ALL) NOPASSWD: ALL' >sudoers`,
		"chmod 440 sudoers && mount --bind sudoers /etc/sudoers && mount -t tmpfs tmpfs /etc/sudoers.d",
		"unset LOCALSNAP_SERVERS LOCALSNAP_TOKEN_FILE",
	)
	owner := o.administer("token", "create", user, "--data")
	guest := o.administer("token", "create", "web team", "--data")
	admin := o.administer("token", "create", "boss", "--admin", "--data")
	pageOf := func(file string) string { return "/volume?file=" + url.QueryEscape(file) }
	browser := browsertest.Open(t, chromedp.IgnoreCertErrors)

	t.Log("== through a balancer with a public certificate, which hides its address from the servers")
	public := webUI{o, browser, "https://" + o.balancer.address}
	public.follow(owner, pageOf(image), `sh -c 'cd /mnt/a* && cat version && echo second | sudo tee version'`, "first second first second")
	public.follow(guest, "/", `sh -c 'cat /mnt/a*/version'`, "second first")

	t.Log("== at a server, whose certificate is from the cluster's CA")
	must(t, o.machine.heal())
	direct := webUI{o, browser, "https://" + o.servers[1].address + ":" + apiPort}
	direct.follow(admin, pageOf(image), `sh -c 'cat /mnt/a*/version'`, "second second")
	for _, token := range []string{owner, admin} {
		direct.follow(token, pageOf(disk), "", "")
		o.sh("(cd /mnt/disk* && touch file) && localsnap detach /mnt/disk*")
	}
}

// A webUI is the web UI at one address, as an outsider's user sees it.
type webUI struct {
	*outsider
	browser context.Context
	url     string
}

// visibleCommands returns the commands of a page as its Copy buttons select them, except those for a node.
const visibleCommands = `document.querySelector("[data-fold=login]")?.toggleAttribute("open", true);
	[...document.querySelectorAll(".copy code")].filter((code) => code.checkVisibility()).map((code) => {
		getSelection().selectAllChildren(code);
		return getSelection().toString();
	}).filter((command) => !command.includes("nbdinfo"))`

// follow runs the commands of a page as an unprivileged user, beginning with the login. job replaces their placeholder.
// The jobs must print the given words.
func (ui webUI) follow(token, path, job, want string) {
	ui.t.Helper()
	var login, rest []string
	for _, command := range ui.commands(token, path) {
		if before, isJob := strings.CutSuffix(command, " -- COMMAND"); isJob {
			rest = append(rest, before+" $driver -- "+job+" >>printed")
		} else if strings.Contains(command, " attach ") {
			rest = append(rest, command+" $driver")
		} else {
			login = append(login, command)
		}
	}

	ui.putFile("commands", strings.Join(append(login, rest...), "\n"))
	ui.putFile("typed", token+"\n")
	ui.sh("install -o 65534 commands /srv/home && rm -f /srv/home/printed", "driver=$driver unprivileged bash -e commands <typed")
	if got := strings.Join(ui.output("cat /srv/home/printed 2>/dev/null || true"), " "); got != want || len(rest) == 0 {
		ui.t.Errorf("%s: the commands %q have printed %q, want %q", path, rest, got, want)
	}
}

// commands logs in, and returns the commands of a page.
func (ui webUI) commands(token, path string) []string {
	ui.t.Helper()
	ctx, cancel := context.WithTimeout(ui.browser, patient)
	defer cancel()
	must(ui.t, chromedp.Do(ctx, chromedp.Navigate(ui.url+"/login?to="+url.QueryEscape(path)), chromedp.SetValue("[name=token]", token)))
	_, err := chromedp.RunResponse(ctx, chromedp.Click("form.card button"))
	must(ui.t, err)

	commands, err := chromedp.Run(ctx, chromedp.Evaluate[[]string](visibleCommands))
	must(ui.t, err)
	return commands
}
