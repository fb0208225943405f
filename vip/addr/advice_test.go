package addr_test

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"headgate/test/kit/netns"
	"headgate/vip/addr"
)

func TestNobodyIsToldToDeleteTheOnlyAddress(t *testing.T) {
	lan, host := netns.NewLAN(t), netns.New(t)
	lan.Join(t, host, "eth0")
	for _, step := range []struct {
		add       string
		mayDelete bool
	}{{"198.51.100.10/24", false}, {"2001:db8::10/64", false}, {"198.51.100.11/24", true}} {
		err := host.Do(func() error {
			err := exec.Command("ip", "address", "add", step.add, "dev", "eth0").Run()
			advice := addr.RemovalAdvice(netip.MustParsePrefix(step.add), "eth0")
			if strings.Contains(advice, "ip addr del") != step.mayDelete {
				t.Errorf("%s: %s", step.add, advice)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
