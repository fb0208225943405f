package compose

import (
	"fmt"
	"testing"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/source/ingress"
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

func TestServersBoundProfiles(t *testing.T) {
	wishes := map[string]map[model.Profile]int{}
	ask := func(namespace string, first, count uint16) {
		wishes[namespace] = map[model.Profile]int{}
		for n := range count {
			wishes[namespace][model.Profile{BufferSize: first + n}] = 1
		}
	}
	for n := range 200 {
		ask(fmt.Sprint(n), 0, 20)
	}
	if got := profilesBesideServers(wishes, maxServersOfAll); got < 20 {
		t.Errorf("namespaces with the same 20 profiles get %d", got)
	}
	ask("a", 1000, maxProfiles)
	ask("b", 2000, maxProfiles)
	if got := profilesBesideServers(wishes, maxServers); got < 20 || (20+2*got)*(1+maxServers) > maxLocations {
		t.Errorf("beside two greedy namespaces, each gets %d", got)
	}
}
