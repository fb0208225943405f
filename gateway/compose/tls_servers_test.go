package compose

import (
	"fmt"
	"testing"

	"headgate/gateway/claim"
	"headgate/gateway/ingress"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

func TestServersAreShared(t *testing.T) {
	var list []*snapshot.Ingress
	add := func(namespace string, count int) {
		for range count {
			n := len(list)
			in := anIngress(fmt.Sprint(namespace, "/i", n), 1000-n, prefixPath, "/", "ssl-ciphers", fmt.Sprint("HIGH:X", n))
			in.Spec.Rules[0].Host = fmt.Sprint("h", n, ".example")
			list = append(list, in)
		}
	}
	b := New(Options{Sources: []claim.Source{ingress.Source{IngressClass: "us"}}})
	check := func(list []*snapshot.Ingress, servers int, denied string) {
		t.Helper()
		r, got := buildIngresses(b, list...), ""
		for _, p := range r.Problems {
			if p.Reason == problem.TooManySettings {
				got += p.Object.Name
			}
		}
		if len(r.Model.HostTLS.Servers) != servers || got != denied {
			t.Errorf("%d servers, denied %q; want %d, %q", len(r.Model.HostTLS.Servers), got, servers, denied)
		}
	}
	add("a", maxServers+1)
	check(list, maxServers, "i32")
	check(list[1:], maxServers, "")
	for _, namespace := range []string{"b", "c", "d"} {
		add(namespace, maxServers)
	}
	add("e", 1)
	check(list[1:], maxServersOfAll, "i128") // the last of d, not the only one of e
	check(nil, 0, "")
}

func TestDamagedRevocationLists(t *testing.T) {
	for _, text := range []string{"x", "-----BEGIN X509 CRL-----\n!\n", "-----BEGIN X509 CRL-----\neA==\n-----END X509 CRL-----\n"} {
		if _, err := parseCRLs([]byte(text)); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}
