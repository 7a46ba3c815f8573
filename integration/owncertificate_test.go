package integration

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/localsnap/localsnap/integration/testkit/browsertest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// TestLoginWithOwnCertificate follows the manual to a load balancer that has a certificate of the operator's
// own. A browser that trusts only that certificate logs in through it, and submits a form.
func TestLoginWithOwnCertificate(t *testing.T) {
	tier.Long(t) // starts four machines and a browser
	need(t, "haproxy", "curl")
	testneed.Chromium(t)
	t.Parallel()
	if *withMachines {
		t.Skip("the browser cannot reach the containers")
	}
	// The name has no dot, because the servers reject such names on loopback connections, to prevent DNS rebinding.
	const name = "storage"
	ctx, site := testContext(t, 3*time.Minute), newPretended(t)
	m := &manual{t, site}
	m.install(ctx)
	m.do(ctx, "install/balancer.md", "Add a load balancer")
	pin := writeOwnCertificate(t, site.machine(yours), name)
	for range 2 { // the second time is a renewal
		m.do(ctx, "use/web-ui.md", "Use your own certificate")
	}
	m.await(ctx, yours, "curl -fsS --cacert fullchain.pem --resolve "+name+":5555:10.0.0.10 https://"+name+":5555/readyz")
	m.await(ctx, yours, "curl -fsS --cacert admin/ca-cert.pem https://10.0.0.10:5555/readyz")

	m.on(ctx, yours, commander+"localsnap cluster set --name office; localsnap token create ann --admin --login >link")
	link, err := os.ReadFile(filepath.Join(site.machine(yours), "link"))
	if err != nil {
		t.Fatal(err)
	}
	checkSample(t, "use/web-ui.md", "--admin --login", string(link))
	browser := browsertest.Open(t, chromedp.Flag("host-resolver-rules", "MAP "+name+" "+site.network+"10"), chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("ignore-certificate-errors-spki-list", pin))
	const address = "https://" + name + ":5555"
	browseStep(browser, t, "see the name before the login", chromedp.Navigate(address), chromedp.WaitVisible("#token"),
		chromedp.WaitVisible(`//a[@class="brand"]/bdi[text()="office"]`))
	browseStep(browser, t, "log in",
		chromedp.Navigate(address+regexp.MustCompile(`/login#[0-9a-f]{64}`).FindString(string(link))),
		chromedp.WaitVisible(`//form[@class="who"]/bdi[text()="ann"]`))
	browseStep(browser, t, "create a volume", chromedp.Navigate(address+"/do/create?File=/v"), chromedp.Click("form.card button"), chromedp.WaitVisible(".done"))
}

// writeOwnCertificate writes a certificate for a host name, and its key, to the files that the manual names. The
// cluster has not signed it. It returns the hash by which Chromium can trust it.
func writeOwnCertificate(t *testing.T, dir, name string) (pin string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{DNSNames: []string{name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)}
	template.Subject.CommonName = name
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	for file, block := range map[string]*pem.Block{"fullchain.pem": {Type: "CERTIFICATE", Bytes: certificate}, "privkey.pem": {Type: "PRIVATE KEY", Bytes: private}} {
		if err := os.WriteFile(filepath.Join(dir, file), pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		t.Fatal(err)
	}
	sum := sha256.Sum256(public)
	return base64.StdEncoding.EncodeToString(sum[:])
}
