package gatewayapi_test

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"headgate/gateway/compose/composetest"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/translate/services"
)

func TestARuleWithoutWeightsGetsAWarning(t *testing.T) {
	s := newScene(t)
	s.putGateway(webListener + ", {name: tcp, port: 5432, protocol: TCP}")
	s.Spec("HTTPRoute a/web", toEdge, "rules: [{backendRefs: [{name: app, port: 80, weight: 0}]}]")
	s.Spec("TCPRoute a/db", toEdge, "rules: [{backendRefs: [{name: app, port: 80, weight: 0}]}]")
	s.Spec("HTTPRoute a/canary", toEdge, "rules: [{backendRefs: [{name: app, port: 80, weight: 0}, {name: app, port: 80}]}]")
	s.expect("web = ok", "web problems = spec.rules[0].backendRefs", "db problems = spec.rules[0].backendRefs", "canary problems =")
}

func (s scene) putIngress(path string, specFields ...string) {
	rule := "http: {paths: [{path: '" + path + "', pathType: ImplementationSpecific, backend: {service: {name: app, port: {number: 80}}}}]}"
	s.Spec("IngressClass headgate", "controller: headgate.io/ingress")
	s.Spec("Ingress a/shop",
		append(specFields, "ingressClassName: headgate", "rules: [{host: x.example, "+rule+"}, {host: y.example, "+rule+"}]")...)
}

func TestAPathThatLooksLikeAPatternGetsAWarning(t *testing.T) {
	for path, prefix := range map[string]string{"/api/*": "/api", "/*": "/", "/v1.0/(.*)": "/v1.0", "/odata/$batch": "", "/c++": ""} {
		s := newScene(t)
		s.putGateway(webListener)
		s.Spec("HTTPRoute a/web", toEdge, "rules: [{matches: [{path: {value: '"+path+"'}}], backendRefs: [{name: app, port: 80}]}]")
		s.putIngress(path)
		result := s.Build()
		problems := string(composetest.Problems(result))
		if got := strings.Count(problems, `write the prefix "`+prefix+`"`); got != len(result.Problems) || (prefix != "" && got != 3) {
			t.Errorf("%s has the problems:\n%s", path, problems)
		}
	}
}

func TestAnExpiredCertificateIsReportedOnItsUsers(t *testing.T) {
	s := newScene(t)
	s.Put("Secret a/old", certificateValidFor(time.Hour, "*.example"))
	s.putGateway("{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: old}]}}")
	s.putIngress("/", "tls: [{hosts: [x.example, y.example], secretName: old}]")
	s.expect("edge problems =", "shop problems =")
	s.ClockOffset = 2 * time.Hour
	s.expect("edge.https = 0 ok", "old problems =",
		"edge problems = spec.listeners[0].tls.certificateRefs", "shop problems = spec.tls[0].secretName")
}

func TestARouteThatLacksAFamilyOfItsGatewayGetsAWarning(t *testing.T) {
	s := newScene(t)
	ipv6 := netip.MustParseAddr("2001:db8::20")
	s.Options.Addresses.Pools[0].Ranges = append(s.Options.Addresses.Pools[0].Ranges, ipam.Range{First: ipv6, Last: ipv6})
	s.putGateway("{name: vpn, port: 51820, protocol: UDP}, {name: db, port: 5432, protocol: TCP}")
	s.Spec("UDPRoute a/vpn", toEdge, "rules: [{backendRefs: [{name: app, port: 53}]}]")
	s.Spec("TCPRoute a/db", toEdge, toApp)
	s.expect("vpn = ok", "vpn problems = spec.parentRefs", "db problems = spec.parentRefs")
	if got := string(composetest.Problems(s.Build())); !strings.Contains(got, "on 2001:db8::20") || !strings.Contains(got, "ipFamilyPolicy") {
		t.Errorf("the warning does not name the address and the fix:\n%s", got)
	}
	const ports = "ports: [{name: tcp, port: 80}, {name: udp, port: 53, protocol: UDP}]"
	s.Apply("Service a/app", "{metadata: {annotations: {headgate.io/retry-connect: 'true'}}, spec: {"+ports+"}}")
	s.expect("vpn problems = spec.parentRefs", "db problems =")
	s.Spec("Service a/app", ports, "ipFamilies: [IPv4, IPv6]")
	s.expect("vpn problems =", "db problems =")
}

func TestAFamilyThatIsNotPublishedGetsNoWarning(t *testing.T) {
	for published, want := range map[string]string{"192.0.2.1": "", "2001:db8::1": "spec.parentRefs"} {
		s := newScene(t)
		s.Options.Addresses.Pools = nil
		s.Options.PublicAddresses = []netip.Addr{netip.MustParseAddr(published)}
		s.Options.Listeners = append(s.Options.Listeners, model.Listener{Scheme: model.HTTP, Address: netip.MustParseAddrPort("[::]:80")})
		s.putGateway("{name: db, port: 5432, protocol: TCP}")
		s.Spec("TCPRoute a/db", toEdge, toApp)
		s.expect("db problems = " + want)
	}
}

func TestAConflictSaysThatItsWinnerIsBeingDeleted(t *testing.T) {
	const path = "{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}"
	const service = "type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, loadBalancerIP: 192.0.2.25, ports: [{port: 25}]"
	for name, c := range map[string]struct{ kind, metadata, spec string }{
		"path":                   {"Ingress", "", "ingressClassName: headgate, rules: [{host: x.example, http: {paths: [" + path + "]}}]"},
		"listener":               {"TCPRoute", "", toEdge + ", " + toApp},
		"address":                {"Service", "", service},
		"port of shared address": {"Service", "annotations: {headgate.io/allow-shared-ip: mail},", service},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			s.Options.Sources = append(s.Options.Sources, services.LoadBalancers{Class: "headgate.io/load-balancer"})
			s.Spec("IngressClass headgate", "controller: headgate.io/ingress")
			s.putGateway("{name: db, port: 5432, protocol: TCP}")
			put := func(object, metadata string) {
				s.Apply(c.kind+" a/"+object, "{metadata: {"+c.metadata+metadata+"}, spec: {"+c.spec+"}}")
			}
			put("old", "finalizers: [example.com/cleanup]")
			put("new", "")
			if got := string(composetest.Problems(s.Build())); !strings.Contains(got, "belongs to") || strings.Contains(got, "deleted") {
				t.Errorf("before the deletion:\n%s", got)
			}
			put("old", "finalizers: [example.com/cleanup], deletionTimestamp: '2026-01-01T00:00:00Z'")
			want := "belongs to " + c.kind + ` a/old, which is being deleted and waits for the finalizer "example.com/cleanup"`
			if got := string(composetest.Problems(s.Build())); !strings.Contains(got, want) {
				t.Errorf("want %s in:\n%s", want, got)
			}
		})
	}
}

func TestRulesThatOverwriteEachOthersCookieGetAWarning(t *testing.T) {
	s := newScene(t)
	s.putGateway(webListener)
	s.Spec("Service a/cart", "ports: [{port: 80}]")
	rule := func(path, service, cookie string) string {
		return "{matches: [{path: {value: " + path + "}}], backendRefs: [{name: " + service + ", port: 80}], " +
			"sessionPersistence: {cookie: {name: " + cookie + "}}}"
	}
	putRoute := func(name, host string, rules ...string) {
		s.Spec("HTTPRoute a/"+name, toEdge, "hostnames: ['"+host+"']", "rules: ["+strings.Join(rules, ", ")+"]")
	}
	putRoute("first", "x.example", rule("/a", "app", "pod"), rule("/b", "app", "pod"), rule("/c", "cart", "cart"))
	putRoute("second", "y.example", rule("/d", "app", "pod"))
	s.expect("first problems =", "second problems =")

	const warned = "second problems = spec.rules[0].sessionPersistence"
	putRoute("second", "x.example", rule("/d", "app", "pod"))
	s.expect("first problems =", "second = ok", warned)
	putRoute("first", "*.example", rule("/a", "app", "pod"))
	s.expect("first problems =", warned)

	putRoute("first", "x.example", rule("/a", "app", "other"), rule("/c", "cart", "other"))
	s.expect("first problems = spec.rules[1].sessionPersistence", "second problems =")
}
