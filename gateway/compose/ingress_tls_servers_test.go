package compose

import (
	"fmt"
	"testing"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/ingresshost"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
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
	add("a", ingresshost.MaxServers+1)
	check(list, ingresshost.MaxServers, "i32")
	check(list[1:], ingresshost.MaxServers, "")
	for _, namespace := range []string{"b", "c", "d"} {
		add(namespace, ingresshost.MaxServers)
	}
	add("e", 1)
	check(list[1:], ingresshost.MaxServersOfAll, "i128") // the last of d, not the only one of e
	check(nil, 0, "")
}
