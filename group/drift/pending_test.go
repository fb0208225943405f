package drift

import (
	"net/netip"
	"strings"
	"testing"
)

func TestADifferingServiceGetsAdviceToPinItsAddress(t *testing.T) {
	address := netip.MustParseAddrPort("[2001:db8::20]:9092")
	others := []string{"host shop.test", PortItem("TLSRoute shop/mail", address, "tcp", "mail.test")}
	if got := (Difference{Part: State, Items: others}).Advice(); got != "" {
		t.Errorf("a difference without a Service has the advice %q", got)
	}
	got := Difference{Part: State, Items: append(others, PortItem("Service shop/kafka", address, "tcp", ""))}.Advice()
	if !strings.Contains(got, "Service shop/kafka is pending") || !strings.HasSuffix(got, "headgate.io/loadBalancerIPs: 2001:db8::20") {
		t.Errorf("the advice is %q", got)
	}
}
