package doctor

import (
	"context"
	"os"
	"path/filepath"
)

// checkRedirects warns if an ICMP redirect from a booting node could override this host's routes to pods. While a node boots, it can
// redirect the packets for its own pods to its default router. A host that follows the redirect loses those pods for five minutes.
func (r *checker) checkRedirects(context.Context) {
	if r.Config.Kubeconfig == "" {
		return
	}
	var accepting []string
	for _, family := range []string{"ipv4", "ipv6"} {
		interfaces, _ := os.ReadDir(r.systemPath("/proc/sys/net/" + family + "/conf")) // the host may lack IPv6
		for _, entry := range interfaces {
			name := entry.Name()
			if name == "all" || name == "default" || name == "lo" {
				continue
			}
			if r.acceptsRedirects(family, name) {
				accepting = append(accepting, name+" ("+family+")")
			}
		}
	}
	if len(accepting) == 0 {
		r.ok("ICMP redirects cannot override the routes to pods")
		return
	}
	const fix = "set net.ipv4.conf.*.accept_redirects and net.ipv6.conf.*.accept_redirects to 0, " +
		"as /usr/lib/sysctl.d/50-headgate.conf does; " +
		"remove what overrides that file, and run systemctl restart systemd-sysctl"
	r.warn("ICMP redirects are accepted on %s, so the reboot of a node can cut this host off from its pods for five minutes",
		joinFirstFew(accepting)).
		fix(fix)
}

// The sysctls of the interface and of "all" are combined as the kernel does; see its Documentation/networking/ip-sysctl.rst.
func (r *checker) acceptsRedirects(family, iface string) bool {
	isOn := func(scope, setting string) bool {
		value, err := r.procFS().Sysctl(filepath.Join("net", family, "conf", scope, setting))
		return err == nil && value != "0"
	}
	forInterface := isOn(iface, "accept_redirects")
	forAll := isOn("all", "accept_redirects")
	switch forwards := isOn(iface, "forwarding"); {
	case family == "ipv6":
		return forInterface && !forwards
	case forwards:
		return forInterface && forAll
	}
	return forInterface || forAll // IPv4 without forwarding
}
