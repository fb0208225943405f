package doctor

import (
	"strings"
	"testing"
)

// The doctor warns if an interface accepts ICMP redirects, with which a neighbour could divert this host's traffic. Each case lists
// the sysctls that are set to 1 in a fake /proc, and the start of the expected finding. Loopback does not count, and enabling
// forwarding on eth0 makes the kernel ignore redirects in these cases.
func TestAcceptedICMPRedirectsAreReported(t *testing.T) {
	for settingsThatAreOn, want := range map[string]string{
		"ipv4/conf/lo/accept_redirects":                             "ok ICMP redirects cannot",
		"ipv4/conf/eth0/accept_redirects":                           "warn ICMP redirects are accepted on eth0 (ipv4)",
		"ipv4/conf/all/accept_redirects":                            "warn ICMP redirects are accepted on eth0 (ipv4)",
		"ipv4/conf/eth0/accept_redirects ipv4/conf/eth0/forwarding": "ok ICMP redirects cannot",
		"ipv6/conf/eth0/accept_redirects":                           "warn ICMP redirects are accepted on eth0 (ipv6)",
		"ipv6/conf/eth0/accept_redirects ipv6/conf/eth0/forwarding": "ok ICMP redirects cannot",
	} {
		files := map[string]string{"proc/sys/net/ipv4/conf/eth0/accept_redirects": "0\n"}
		for setting := range strings.FieldsSeq(settingsThatAreOn) {
			files["proc/sys/net/"+setting] = "1\n"
		}
		checker := newTestChecker(t, writeFileTree(t, files))
		checker.Config.Kubeconfig = "/etc/headgate/kubeconfig" // the check runs only if a cluster is configured
		checker.checkRedirects(t.Context())
		expectFindings(t, checker, want)
	}
}
