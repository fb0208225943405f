package viplab

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"testing"
)

const openBGPDSocket = "openbgpd.sock"

// openBGPDConfig is the configuration template for OpenBGPD, one of the routing daemons against which headgate's BGP announcements are
// tested. The template's data is a Router.
const openBGPDConfig = `AS {{.ASN}}
router-id 203.0.113.254
{{range .Neighbors}}neighbor {{.Address}} {
  remote-as {{.ASN}}
  passive
  announce IPv4 unicast
  announce IPv6 unicast
{{range .Settings}}  {{.}}
{{end}}}
{{end}}allow from any
`

// runOpenBGPD starts OpenBGPD in a mount namespace with a private /run. The daemon needs the empty directory /run/openbgpd for its chroot.
func (r *Router) runOpenBGPD(t testing.TB) {
	t.Helper()
	config := r.writeConfig(t, "openbgpd", fmt.Sprintf("socket %q\n%s", r.path(openBGPDSocket), openBGPDConfig))
	// startDaemon waits until the control socket exists. The second "sh" is the script's $0, so "$@" is the command line of bgpd.
	r.startDaemon(t, openBGPDSocket, "unshare", "--mount", "sh", "-c", `mount -t tmpfs none /run && mkdir /run/openbgpd && exec "$@"`, "sh",
		"/usr/sbin/bgpd", "-d", "-v", "-f", config)
}

// openBGPDRoutes returns the sorted next hops of each prefix in OpenBGPD's routing table (RIB).
func (r *Router) openBGPDRoutes(t testing.TB) map[netip.Prefix][]netip.Addr {
	t.Helper()
	var table struct {
		RIB []struct {
			Prefix  netip.Prefix
			NextHop netip.Addr `json:"exit_nexthop"`
		}
	}
	out, err := exec.CommandContext(t.Context(), "/usr/sbin/bgpctl", "-j", "-s", r.path(openBGPDSocket), "show", "rib").Output()
	if err == nil {
		err = json.Unmarshal(out, &table)
	}
	if err != nil {
		t.Fatalf("read the routes of OpenBGPD: %v\n%s\n%s", err, out, r.Tail())
	}
	routes := map[netip.Prefix][]netip.Addr{}
	for _, route := range table.RIB {
		routes[route.Prefix] = append(routes[route.Prefix], route.NextHop)
		slices.SortFunc(routes[route.Prefix], netip.Addr.Compare)
	}
	return routes
}
