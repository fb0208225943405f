package upgrade

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"headgate/test/kit/product"
)

// release02 was written by the daemon and the VIP process of release 0.2. They served site.yaml as the first release did, and at first good
// versions of torn.yaml, of the HTTPRoute and of the ConfigMap (3m). A Service that is gone had 192.0.2.23, which the Service kernel
// would get otherwise. The manifest extra was applied, a token was created, and the gossip key was rotated once.
// The folder gateway-api is of a daemon with a cluster; sync/source/kubewatch tests it. The default certificate is left out: it is
// plain PEM, and its key does not belong into the repository.
const release02 = "testdata/0.2"

const settings02 = `
dashboard: {listen: "127.0.0.1:9792"}
compat: {ingressNginx: {configMap: default/settings}}
vip: {interface: eth0, addresses: [192.0.2.10]}
gossip: {peers: [192.0.2.1], keyFile: %q}
loadBalancer: {pools: [{name: lan, addresses: [192.0.2.20-192.0.2.29]}]}
`

func newHost02(t *testing.T) host {
	t.Helper()
	return newHostWithVIP(t, release02, "")
}

// newHostWithVIP has settings02, further settings, and the state of a sample that was written with those.
func newHostWithVIP(t *testing.T, sample, settings string) host {
	t.Helper()
	key := filepath.Join(t.TempDir(), "gossip.key")
	product.Must(t, os.WriteFile(key, read(t, release02+"/gossip.key"), 0o600))
	h := newHost(t, sample, fmt.Sprintf(settings02, key)+settings)
	product.Must(t, os.Chmod(h.stored("gossip.keyring"), 0o600))
	copyOf := func(manifest string) string { // it is named after the path
		sum := sha256.Sum256([]byte(manifest))
		return h.stored(fmt.Sprintf("manifests-last-good/%x.json", sum[:16]))
	}
	for _, name := range []string{"/site.yaml", "/services.yaml", "/torn.yaml"} {
		product.Must(t, os.Rename(copyOf(sampleManifests+name), copyOf(h.Manifests+name)))
	}
	cable := netlink.NewVeth(netlink.LinkAttrs{Name: "eth0"})
	cable.PeerName = "eth1"
	product.Must(t, h.network.Netlink().LinkAdd(cable))
	h.network.Up(t, "eth0")
	h.network.Up(t, "eth1")
	h.network.AddAddress(t, "eth0", netip.MustParsePrefix("192.0.2.1/24"))
	// The addresses of the Gateway and of the stream answer as if this host owned them.
	product.Must(t, h.network.Do(exec.CommandContext(t.Context(), "ip", "route", "add", "local", "192.0.2.28/31", "dev", "lo").Run))
	return h
}

func TestRelease02IsServedWithoutASource(t *testing.T) {
	t.Parallel()
	h := newHost02(t)
	h.start(t)
	h.await(t, `it listed 14 routes, 4 endpoints, 4 services, 1 secrets`, "status")
	h.await(t, `serves +9 hosts`, "status")
	h.servesSample02(t)
}

func TestRelease02KeepsGoodVersionsAddressesAndCredentials(t *testing.T) {
	t.Parallel()
	h := newHost02(t)
	product.Must(t, os.CopyFS(h.Manifests, os.DirFS(release02+"/manifests")))
	product.Must(t, os.Remove(h.stored("state.log"))) // so that all that is served was built now
	h.start(t)
	h.await(t, `belongs to Ingress default/a-older`, "status")
	h.await(t, `default/settings changes maxBodySize`, "status")
	h.await(t, `default/plain/80: p2c`, "peers", "default/plain")
	h.await(t, `default/kernel +192\.0\.2\.24 `, "services")
	h.await(t, `serves +9 hosts, 14 routes`, "status")
	h.servesSample02(t)
	token := strings.TrimSpace(string(read(t, release02+"/token")))
	if got := h.curl(t, "--oauth2-bearer", token, "http://127.0.0.1:9792/api/v1/problems"); !strings.Contains(got, "PathConflict") {
		t.Errorf("the token gets %q", got)
	}
}

// After a reboot, the VIP process and the stream process have only their files until the daemon has its cluster.
func TestRelease02IsServedWithoutADaemon(t *testing.T) {
	t.Parallel()
	newHost02(t).servesWithoutADaemon(t, "388d3f58")
}

// servesWithoutADaemon takes the ID of the gossip key that the sample's rotation has put in use.
func (h host) servesWithoutADaemon(t *testing.T, keyID string) {
	t.Helper()
	product.Must(t, os.MkdirAll(filepath.Join(h.RuntimeDir, "proxy"), 0o750))
	for _, process := range []string{"vip", "stream"} {
		product.RunWith(t, h.network.Start, h.Command(process, "run"), h.Dir)
	}
	h.await(t, `routes +1 to pods installed`, "vip", "status")
	h.await(t, `services +3 addresses, 1 ports`, "vip", "status")
	h.await(t, keyID+` in use\s+key +9a3d15a7 retired`, "gossip", "status")
	product.Until(t, "the stream to be served", func() bool { return h.curl(t, "http://192.0.2.29:7000/relayed") == "/relayed" })
}

func (h host) servesSample02(t *testing.T) {
	t.Helper()
	h.servesSample(t)
	for _, url := range []string{"http://torn.test/", "http://applied.test/"} {
		if got := h.get(t, url); got != "200 /" {
			t.Errorf("GET %s: %q", url, got)
		}
	}
	if got := h.curl(t, "http://192.0.2.28:81/route"); got != "/route" {
		t.Errorf("the Gateway answers %q", got)
	}
}

// curl returns the answer, or why there is none.
func (h host) curl(t *testing.T, arguments ...string) string {
	t.Helper()
	var out []byte
	product.Must(t, h.network.Do(func() error {
		out, _ = exec.CommandContext(t.Context(), "curl", append([]string{"--fail", "--silent", "--show-error", "--noproxy", "*"}, arguments...)...).CombinedOutput()
		return nil
	}))
	return string(out)
}
