package episodes

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"headgate/internal/health"
	"headgate/test/kit/product"
	"headgate/vip/grade"
)

// judge checks that no request has reached another application, passed a check unchecked, or been refused without a reason.
func (l *lab) judge(answers []answer) {
	isReported := map[netip.AddrPort]bool{}
	for _, a := range answers {
		if a.outcome == noAnswer || isReported[a.address] || (a.outcome == closed && l.model.mayLackSecret(a.request)) {
			continue
		}
		if allowed := l.model.allowedOutcomes(a.request); !slices.Contains(allowed, strings.TrimSuffix(a.outcome, retiredMark)) {
			l.violate("%s %s got %q, but the model allows only %q", a.at.Format(timeFormat), a.request, a.outcome, allowed)
			isReported[a.address] = true
		}
	}
}

// checkAddresses reads the statuses, and checks that no address has changed or is given twice. No object is deleted meanwhile.
func (l *lab) checkAddresses() {
	if l.faulty[etcd] {
		return
	}
	holders := map[netip.Addr]key{}
	for k, addresses := range l.readAddresses() {
		if before := l.model.addresses[k]; len(before) > 0 && !slices.Equal(before, addresses) {
			l.violate("the addresses of %s have changed from %v to %v", k, before, addresses)
		}
		if len(addresses) > 0 {
			l.model.addresses[k] = addresses
		}
		for _, address := range addresses {
			if other, isTaken := holders[address]; isTaken {
				l.violate("%s is given to both %s and %s", address, other, k)
			}
			holders[address] = k
		}
	}
}

func (l *lab) readAddresses() map[key][]netip.Addr {
	all := map[key][]netip.Addr{}
	read := func(kind string, resource schema.GroupVersionResource, field string, path ...string) {
		list, err := l.objects.Resource(resource).List(l.t.Context(), metav1.ListOptions{})
		product.Must(l.t, err)
		for _, item := range list.Items {
			var addresses []netip.Addr
			entries, _, _ := unstructured.NestedSlice(item.Object, path...)
			for _, entry := range entries {
				addresses = append(addresses, netip.MustParseAddr(entry.(map[string]any)[field].(string)))
			}
			slices.SortFunc(addresses, netip.Addr.Compare)
			all[key{kind, item.GetNamespace(), item.GetName()}] = addresses
		}
	}
	read("Service", schema.GroupVersionResource{Version: "v1", Resource: "services"}, "ip", "status", "loadBalancer", "ingress")
	read("Gateway", schema.GroupVersionResource{Group: "gateway.networking.k8s.io", Version: "v1", Resource: "gateways"},
		"value", "status", "addresses")
	return all
}

func (l *lab) awaitSettled() {
	for deadline := time.Now().Add(settleTimeout); ; l.sleep(time.Second) { // Nothing signals that the group has settled.
		l.checkAddresses()
		err := l.checkStatuses()
		if err == nil {
			err = l.checkServed()
		}
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			l.violate("the group has not settled within %v: %v", settleTimeout, err)
			return
		}
	}
}

// checkStatuses also requires that the hosts serve the same state, because the requests of checkServed reach only one of them.
func (l *lab) checkStatuses() error {
	for _, h := range l.hosts {
		s, err := h.status()
		switch {
		case err != nil:
			return fmt.Errorf("status of %s: %w", h.Name, err)
		case len(s.Degraded()) > 0 || s.Grade.Grade != grade.Current:
			return fmt.Errorf("%s is %s: %q", h.Name, s.Grade, s.Degraded())
		case s.AllConditions().Has(health.HostsDiffer) || s.AllConditions().Has(health.MemberDown):
			return fmt.Errorf("%s says %q", h.Name, s.AllConditions().Messages())
		}
	}
	return nil
}

// checkServed checks that each address serves exactly the current objects, from current pods.
func (l *lab) checkServed() error {
	destinations := l.ingressDestinations()
	for _, h := range l.hosts {
		destinations = append(destinations, request{address: netip.AddrPortFrom(h.Address(), 80)})
	}
	for _, destination := range destinations {
		if err := l.expect(destination, func(r request) string { return ingressOutcome(l.model.current, r) }); err != nil {
			return err
		}
	}
	for _, ns := range namespaces() {
		for _, owner := range []key{gatewayOf(ns), balancerOf(ns)} {
			if err := l.checkOwner(owner); err != nil {
				return fmt.Errorf("%s: %w", owner, err)
			}
		}
	}
	busy := request{address: l.busyAddress(), site: "web", namespace: steady, path: "/"}
	return errors.Join(l.expect(busy, func(request) string { return steady + "/" + busyApp }), l.checkOldUDPFlows())
}

// checkOldUDPFlows requires that a flow leaves a removed pod, although its client keeps its port.
func (l *lab) checkOldUDPFlows() error {
	owner := balancerOf(steady)
	for _, ip := range l.model.addresses[owner] {
		if l.oldUDPFlows[ip] == nil {
			l.oldUDPFlows[ip] = &connection{client: l.network.Client, timeout: 5 * time.Second}
			l.t.Cleanup(l.oldUDPFlows[ip].close)
		}
		r := request{address: netip.AddrPortFrom(ip, l.model.current(owner).port), isUDP: true}
		if got, want := l.oldUDPFlows[ip].ask(l.t.Context(), r), poolOutcome(l.model.current, r, owner); got != want {
			return fmt.Errorf("an old flow to %s got %q, want %q", r, got, want)
		}
	}
	return nil
}

func (l *lab) checkOwner(owner key) error {
	if l.model.current(owner) != nil && len(l.model.addresses[owner]) == 0 {
		return errors.New("its status has no address")
	}
	for _, ip := range l.model.addresses[owner] {
		for _, port := range []uint16{80, 7000, extraGatewayPort} {
			for _, isUDP := range []bool{false, true} {
				destination := request{address: netip.AddrPortFrom(ip, port), toPool: true, isUDP: isUDP}
				if err := l.expect(destination, func(r request) string { return poolOutcome(l.model.current, r, owner) }); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// expect opens several connections, which a router spreads over the hosts.
func (l *lab) expect(destination request, outcome func(request) string) error {
	conn := connection{client: l.network.Client, timeout: 5 * time.Second, isSettled: true}
	defer conn.close()
	for i, r := range destination.variants() {
		want := outcome(r)
		if want == noAnswer { // The clients have checked the closed ports.
			continue
		}
		if i%3 == 0 {
			conn.close()
		}
		if got := conn.ask(l.t.Context(), r); got != want {
			return fmt.Errorf("%s got %q, want %q", r, got, want)
		}
	}
	return nil
}
