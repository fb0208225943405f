package group_test

import (
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/test/kit/hosts"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// The configuration gets a class with a new VIP, and the VIP processes restart before the daemons, as after a crash.
func TestTheVIPOfAClassNeverServesAnotherClass(t *testing.T) {
	l := newLab(t, 2)
	oldVIP, newVIP := l.Address(hosts.VIP), l.Address(hosts.VIP+1)
	l.writeManifests("public.yaml", strings.Replace(ingress("public", "app"), "ingressClassName: edge", "ingressClassName: public", 1))
	for _, h := range l.hosts {
		text := strings.Replace(product.Read(t, h.Config), fmt.Sprintf("[%s]", oldVIP), fmt.Sprintf("[%s, %s]", oldVIP, newVIP), 1)
		product.Replace(t, h.Config, text+fmt.Sprintf("ingressClasses: [{name: public, addresses: [%s]}]\n", newVIP))
		h.StopVIP()
		h.StartVIP()
	}
	awaitStatus := func(address fmt.Stringer, name string, want int) {
		t.Helper()
		product.Eventually(t, func() error {
			got := httpclient.To(address.String()).Get(t.Context(), "http://"+name+".example.com/")
			if got.Status != want {
				return fmt.Errorf("%s on %s: got %s, want %d", name, address, got, want)
			}
			return nil
		})
	}
	awaitStatus(oldVIP, "hash", http.StatusOK)
	for _, h := range l.hosts {
		product.Eventually(t, func() error {
			status, err := vipclient.FetchStatus(t.Context(), vipclient.PathsOf(config.Config{RuntimeDir: h.RuntimeDir}))
			for _, v := range status.VIPs {
				if v.Name == newVIP.String() && v.Owner != "" {
					t.Fatalf("%s announces the address of a class that its nginx does not know", v.Owner)
				}
			}
			if out := h.Output("status"); err != nil || !strings.Contains(out, "does not announce "+newVIP.String()) {
				return fmt.Errorf("the status does not name the address: %v\n%s", err, out) //nolint:errorlint // err may be nil
			}
			return nil
		})
	}

	first := l.hosts[0]
	first.Stop()
	first.StartDaemon()
	awaitStatus(newVIP, "public", http.StatusOK)
	awaitStatus(newVIP, "hash", http.StatusNotFound)

	// nginx knows the class now, so the daemon is not needed.
	l.hosts[1].StopVIP()
	first.Stop()
	first.StopVIP()
	for _, ip := range []netip.Addr{oldVIP, newVIP} { // A host without a successor leaves them in its kernel.
		_, _ = first.Exec("ip", "address", "del", ip.String()+"/32", "dev", "eth0")
	}
	first.StartVIP()
	awaitStatus(newVIP, "public", http.StatusOK)
}
