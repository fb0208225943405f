package text

import (
	"strings"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/vip/fitness"
)

// DrainedAddresses says what a drain does to the host's own published addresses. keepsClients is true if DNS still sends clients there.
func DrainedAddresses(c config.Config, s vipclient.Status) (note string, keepsClients bool) {
	var own []string
	for _, entry := range c.Publish.HostAddresses() {
		if entry.Host == string(s.Host) {
			own = append(own, entry.Address)
		}
	}
	group := fitness.GroupOf(s.Status)
	switch {
	case len(own) == 0 && c.UsesVIPs():
		return "", false
	case len(own) == 0:
		return "clients keep coming, because this host has no VIP, and publish.hosts has no address of " + string(s.Host) +
			": take it out of DNS yourself", true
	case group.Wants(group[0]):
		return strings.Join(own, " and ") + " stays published, because no other host serves as well: do not stop this host yet", true
	}
	return strings.Join(own, " and ") + " leaves the statuses within 15 s. The interval of external-dns and DNS caches come on top, " +
		"so clients keep coming for about the TTL of your records: wait that long before you stop this host", false
}
