package addr_test

import (
	"net/netip"
	"strings"
	"testing"

	"headgate/vip/addr"
)

func TestNobodyIsToldToDeleteTheOnlyAddress(t *testing.T) {
	interfaceByAddress := map[netip.Addr]string{netip.MustParseAddr("10.99.0.1"): "wg0", netip.MustParseAddr("fe80::1"): "eth0"}
	for _, step := range []struct {
		add       string
		mayDelete bool
	}{{"198.51.100.10/24", false}, {"2001:db8::10/64", false}, {"198.51.100.11/24", true}} {
		address := netip.MustParsePrefix(step.add)
		interfaceByAddress[address.Addr()] = "eth0"
		if advice := addr.RemovalAdvice(address, "eth0", interfaceByAddress); strings.Contains(advice, "ip addr del") != step.mayDelete {
			t.Errorf("%s: %s", step.add, advice)
		}
	}
}

func TestAVIPDoesNotReplaceTheOnlyAddress(t *testing.T) {
	h := newHost(t, host4)
	h.apply(onEth0(vip4))
	err := h.set.Apply([]addr.Address{onEth0(vip4), onEth0(host4.Addr())})
	if err == nil || !strings.Contains(err.Error(), "eth0 has no other permanent address") {
		t.Errorf("got %v, want the advice to keep the address", err)
	}
}
