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

// release02 is the folder with the sample of release 0.2, whose host had this history:
//   - It served the manifest site.yaml, which the sample of the first release also has.
//   - It served valid versions of the file torn.yaml, of an HTTPRoute and of a ConfigMap (body size 3m). All three then became invalid.
//   - A Service that was later deleted had 192.0.2.23, so the Service "kernel" got 192.0.2.24 and must keep it.
//   - Someone applied the manifest "extra", created an API token and rotated the gossip key once.
//
// The subfolder gateway-api comes from a daemon with a cluster, and package kubewatch tests it. The default certificate is omitted, because
// it is ordinary PEM and its private key should not be in the repository.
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

func newHostWithVIP(t *testing.T, sample, settings string) host {
	t.Helper()
	keyFile := filepath.Join(t.TempDir(), "gossip.key")
	product.Must(t, os.WriteFile(keyFile, read(t, release02+"/gossip.key"), 0o600))
	h := newHost(t, sample, fmt.Sprintf(settings02, keyFile)+settings)
	product.Must(t, os.Chmod(h.statePath("gossip.keyring"), 0o600))
	// The earlier release read its manifests from /srv/sample/manifests (sampleManifests), but this test uses h.Manifests.
	for _, name := range []string{"/site.yaml", "/services.yaml", "/torn.yaml"} {
		product.Must(t, os.Rename(h.lastGoodPath(sampleManifests+name), h.lastGoodPath(h.Manifests+name)))
	}
	veth := netlink.NewVeth(netlink.LinkAttrs{Name: "eth0"})
	veth.PeerName = "eth1"
	product.Must(t, h.network.Netlink().LinkAdd(veth))
	h.network.Up(t, "eth0")
	h.network.Up(t, "eth1")
	h.network.AddAddress(t, "eth0", netip.MustParsePrefix("192.0.2.1/24"))
	// Make the addresses of the Gateway (192.0.2.28) and the TCP stream (192.0.2.29) local, as if this host owned those VIPs.
	product.Must(t, h.network.Do(exec.CommandContext(t.Context(), "ip", "route", "add", "local", "192.0.2.28/31", "dev", "lo").Run))
	return h
}

func TestRelease02IsServedWithoutASource(t *testing.T) {
	t.Parallel()
	h := newHost02(t)
	h.start(t)
	h.awaitOutput(t, `it listed 14 routes, 4 endpoints, 4 services, 1 secrets`, "status")
	h.awaitOutput(t, `serves +9 host(name)?s`, "status")
	h.checkServesSample02(t)
}

// With the sample's manifests, the daemon must reach the same decisions as release 0.2: the winner of a path conflict, the last good
// versions of invalid objects, and the address of the Service "kernel". The stored API token must still work.
func TestRelease02KeepsGoodVersionsAddressesAndCredentials(t *testing.T) {
	t.Parallel()
	h := newHost02(t)
	product.Must(t, os.CopyFS(h.Manifests, os.DirFS(release02+"/manifests")))
	product.Must(t, os.Remove(h.statePath("state.log"))) // forces the daemon to rebuild all routes
	h.start(t)
	h.awaitOutput(t, `belongs to Ingress default/a-older`, "status")
	h.awaitOutput(t, `default/settings changes maxBodySize`, "status")
	h.awaitOutput(t, `default/plain/80: p2c`, "backends", "default/plain")
	h.awaitOutput(t, `default/kernel +192\.0\.2\.24 `, "services")
	h.awaitOutput(t, `serves +9 host(name)?s, 14 routes`, "status")
	h.checkServesSample02(t)
	token := strings.TrimSpace(string(read(t, release02+"/token")))
	if got := h.curl(t, "--oauth2-bearer", token, "http://127.0.0.1:9792/api/v1/problems"); !strings.Contains(got, "PathConflict") {
		t.Errorf("the token gets %q", got)
	}
}

// After a reboot, the VIP process and the stream process must work from their stored files until the daemon reaches the cluster.
func TestRelease02IsServedWithoutADaemon(t *testing.T) {
	t.Parallel()
	const activeGossipKeyID = "388d3f58"
	newHost02(t).checkServesWithoutDaemon(t, activeGossipKeyID)
}

func (h host) checkServesWithoutDaemon(t *testing.T, keyID string) {
	t.Helper()
	product.Must(t, os.MkdirAll(filepath.Join(h.RuntimeDir, "proxy"), 0o750))
	for _, process := range []string{"vip", "stream"} {
		product.RunWith(t, h.network.Start, h.Command(process, "run"), h.Dir)
	}
	h.awaitOutput(t, `routes +1 to pods installed`, "vip", "status")
	h.awaitOutput(t, `services +3 addresses, 1 port\b`, "vip", "status")
	h.awaitOutput(t, keyID+` in use\s+key +9a3d15a7 retired`, "gossip", "status") // 9a3d15a7 is the key from before the rotation
	product.Until(t, "the stream to be served", func() bool { return h.curl(t, "http://192.0.2.29:7000/relayed") == "/relayed" })
}

func (h host) checkServesSample02(t *testing.T) {
	t.Helper()
	h.checkServesCommonRoutes(t)
	for _, url := range []string{"http://torn.test/", "http://applied.test/"} {
		if got := h.get(t, url); got != "200 /" {
			t.Errorf("GET %s: %q", url, got)
		}
	}
	if got := h.curl(t, "http://192.0.2.28:81/route"); got != "/route" {
		t.Errorf("the Gateway answers %q", got)
	}
}

func (h host) curl(t *testing.T, arguments ...string) string {
	t.Helper()
	allArguments := append([]string{"--fail", "--silent", "--show-error", "--noproxy", "*"}, arguments...)
	var out []byte
	product.Must(t, h.network.Do(func() error {
		out, _ = exec.CommandContext(t.Context(), "curl", allArguments...).CombinedOutput()
		return nil
	}))
	return string(out)
}

// lastGoodPath returns the file in which the daemon keeps the last valid version of a manifest.
func (h host) lastGoodPath(manifest string) string {
	sum := sha256.Sum256([]byte(manifest))
	return h.statePath(fmt.Sprintf("manifests-last-good/%x.json", sum[:16]))
}
