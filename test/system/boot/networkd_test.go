package boot

import (
	"strconv"
	"strings"
	"testing"
)

// networkd has systemd-networkd configure the owner's interface again, in every way that administrators and packages let it. It
// takes off addresses that it does not know. The VIP process hears that from the kernel and adds its own again: nothing is lost,
// and the VIP stays where it is.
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
		for range 4 { // a removal leaves no line in the log if it meets a refresh of the address, which adds it again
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
		t.Logf("%s: networkd took the VIP off %d times", c.what, taken)
		if removes && taken == 0 {
			t.Errorf("%s: networkd left the VIP alone: nothing was tried", c.what)
		}
		if now := owner.moves(t); now != moves {
			t.Errorf("%s: the VIP moved: its process became active %d times, %d before", c.what, now, moves)
		}
	}
}

// removals is how often the VIP process has found that somebody took an address off.
func (h *host) removals(t *testing.T) int {
	t.Helper()
	return h.number(t, "journalctl --no-pager -o cat -u headgate-vip | grep -c 'somebody else removed an address' || true")
}

// moves is how often the process became active.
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
