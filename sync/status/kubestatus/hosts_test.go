package kubestatus

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

const firstHost, secondHost = "198.51.100.10", "192.0.2.20"

func TestWhichAddressesAStatusGets(t *testing.T) {
	unknown, wanted := HostAddress{}, HostAddress{IsSettled: true}
	failing, withdrawn := HostAddress{IsUnwanted: true}, HostAddress{IsUnwanted: true, IsSettled: true}
	for name, c := range map[string]struct {
		a, b          HostAddress
		current, want string
	}{
		"a restart keeps a withdrawal":     {unknown, unknown, "a", "a"},
		"a short fault changes nothing":    {wanted, failing, "a b", "a b"},
		"a new leader restores nothing":    {unknown, failing, "a", "a"},
		"a lasting fault withdraws":        {wanted, withdrawn, "a b", "a"},
		"a lasting recovery restores":      {wanted, wanted, "a", "a b"},
		"a new object avoids a fault":      {unknown, failing, "", "a"},
		"another controller's status":      {unknown, unknown, "x", "a b"},
		"the last address is replaced":     {withdrawn, unknown, "a", "b"},
		"the list is never empty":          {withdrawn, withdrawn, "a", "a b"},
		"addresses of no host are removed": {wanted, wanted, "a b x", "a b"},
	} {
		hosts := Hosts{Addresses: map[string]HostAddress{"a": c.a, "b": c.b}}
		got := withoutWithdrawn(hosts, []string{"a", "b"}, strings.Fields(c.current), func(a string) string { return a })
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func newWriterOnTwoHosts(t *testing.T) *Writer {
	w := newWriter(t)
	both := []string{firstHost, secondHost}
	if err := w.Publish(Publishing{Addresses: both, HostAddresses: both}); err != nil {
		t.Fatal(err)
	}
	return w
}

func TestAnIngressFollowsTheHosts(t *testing.T) {
	w, tracker := newWriterOnTwoHosts(t), newWriteTracker()
	half := ingress("a", "1", "5", networkingv1.IngressLoadBalancerIngress{IP: firstHost})
	expect := func(served []string, want ...string) {
		t.Helper()
		if got := pendingJobs(w, tracker, desiredState(served, half)); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	expect([]string{"a"})
	w.SetHosts(Hosts{Addresses: map[string]HostAddress{secondHost: {IsSettled: true}}})
	expect([]string{"a"}, "publish 1")
	expect(nil, "withdraw 1") // A part of the addresses is ours too.
}

func TestStatusesOfServicesOnHosts(t *testing.T) {
	first, second := netip.MustParseAddr(firstHost), netip.MustParseAddr(secondHost)
	smtp, dns := compose.Port{Number: 25, Transport: model.TCP}, compose.Port{Number: 53, Transport: model.UDP}
	written := snapshot.AddressStatus{Addresses: []netip.Addr{first, second}, PortsOnHosts: firstHost + "/25/TCP " + secondHost + "/25/TCP "}
	for name, c := range map[string]struct {
		have                         snapshot.AddressStatus
		ports, takenHere, takenThere []compose.Port
		hasLeft                      bool
		want                         string
	}{
		"new":     {ports: []compose.Port{smtp}, want: "[" + written.PortsOnHosts + "]"},
		"current": {have: written, ports: []compose.Port{smtp}, want: "[]"},
		"taken here": {
			have: written, ports: []compose.Port{smtp}, takenHere: []compose.Port{smtp}, want: "[" + secondHost + "/25/TCP ]",
		},
		"one of two taken there": {
			ports: []compose.Port{smtp, dns}, takenThere: []compose.Port{smtp},
			want: "[" + firstHost + "/25/TCP " + firstHost + "/53/UDP " + secondHost + "/53/UDP ]",
		},
		"no port":              {have: written, want: "[cleared]"},
		"no port and no entry": {want: "[]"},
		"now private":          {have: written, hasLeft: true, want: "[cleared]"},
		"another installation": {
			have:    snapshot.AddressStatus{Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.1")}, PortsOnHosts: "203.0.113.1/25/TCP "},
			hasLeft: true, want: "[]",
		},
	} {
		w := newWriterOnTwoHosts(t)
		w.SetHosts(Hosts{Addresses: map[string]HostAddress{secondHost: {Host: "e2"}}, TakenPorts: map[string][]compose.Port{"e2": c.takenThere}})
		service := &snapshot.Service{LoadBalancer: &snapshot.LoadBalancer{Status: c.have}}
		service.Key, service.UID = snapshot.Key{Namespace: "a", Name: "mail"}, "1"
		d := &Desired{Snapshot: &snapshot.Snapshot{Services: []*snapshot.Service{service}}}
		if !c.hasLeft {
			d.ServicesOnHosts = []compose.ServiceOnHosts{{Key: service.Key, Addresses: written.Addresses, Ports: c.ports, Taken: c.takenHere}}
		}
		var writes []string
		for _, status := range w.outdatedStatusesOnHosts(d, nil) {
			if len(status.addresses) == 0 {
				writes = append(writes, "cleared")
			} else {
				writes = append(writes, snapshot.ListStatusPorts(status.entries()))
			}
		}
		if got := fmt.Sprint(writes); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
