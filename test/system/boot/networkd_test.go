package boot

import (
	"strconv"
	"strings"
	"testing"
)

// testNetworkdReconfigure makes systemd-networkd reconfigure the interface of the host that holds the virtual IP address (VIP).
// networkd then removes addresses that it does not manage, including the VIP. The kernel notifies headgate-vip, which must add the
// address again. No request may fail, and the VIP must not move to the other host.
func (p *pair) networkd(t *testing.T) {
	owner := p.hosts[0]
	for _, c := range []struct{ what, script string }{
		{"networkctl reconfigure", "networkctl reconfigure host0"},
		{"networkctl reconfigure three times", "for i in 1 2 3; do networkctl reconfigure host0; done"},
		{"a file that changed, and networkctl reload", "printf '[Link]\\nMTUBytes=1400\\n' >> /etc/systemd/network/10-host0.network && networkctl reload"},
		{"restart of networkd", "systemctl restart systemd-networkd"},
	} {
		p.settled(t, owner)
		l := startLoad(t, sharedAddress)
		l.await(t, askers)
		before, moves := owner.removals(t), owner.moves(t)
		removes, taken := strings.HasPrefix(c.what, "networkctl"), 0
		// Try up to four times. A removal is not logged if headgate-vip happens to refresh the address at the same moment.
		for range 4 {
			owner.must(t, c.script)
			owner.says(t, "networkctl status host0", "State: routable (configured)")
			l.await(t, afterwards)
			if taken = owner.removals(t) - before; taken > 0 || !removes {
				break
			}
		}
		p.settled(t, owner)
		if failed := l.stop(t, c.what); failed > 0 {
			t.Errorf("%s: %d requests failed", c.what, failed)
		}
		t.Logf("%s: networkd removed the VIP %d times", c.what, taken)
		if removes && taken == 0 {
			t.Errorf("%s: networkd never removed the VIP, so this case tested nothing", c.what)
		}
		if now := owner.moves(t); now != moves {
			t.Errorf("%s: the VIP moved: its process became active %d times, %d before", c.what, now, moves)
		}
	}
}

// countAddressRemovals returns how often headgate-vip has logged that another program removed one of its addresses.
func (h *host) removals(t *testing.T) int {
	t.Helper()
	return h.number(t, "journalctl --no-pager -o cat -u headgate-vip | grep -c 'somebody else removed an address' || true")
}

// countVIPActivations returns how often this host has taken over the VIP.
func (h *host) moves(t *testing.T) int {
	t.Helper()
	return h.number(t, "journalctl --no-pager -o cat -u headgate-vip | grep -c 'VIP active' || true")
}

func (h *host) number(t *testing.T, script string) int {
	t.Helper()
	n, err := strconv.Atoi(strings.TrimSpace(h.must(t, script)))
	if err != nil {
		t.Fatal(err)
	}
	return n
}
