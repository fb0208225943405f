package compose_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"headgate/gateway/compose/composetest"
	"headgate/gateway/model"
)

// solverWorld returns a test cluster for solvers. A solver is the temporary Ingress that cert-manager creates to respond to an ACME
// HTTP-01 challenge. The Gateway edge/edge shares the hosts' addresses with Ingresses, and admits routes from all namespaces.
func solverWorld() *composetest.World {
	const all = "allowedRoutes: {namespaces: {from: All}}"
	w := composetest.NewWorld()
	w.Options.Addresses.Pools = nil // without a pool, a Gateway gets no address of its own
	w.Options.Listeners = append(w.Options.Listeners, model.Listener{Scheme: model.HTTPS, Address: netip.MustParseAddrPort("0.0.0.0:443")})
	w.Spec("IngressClass headgate", "controller: headgate.io/ingress")
	for _, namespace := range []string{"edge", "shop", "other"} {
		w.Spec("Service "+namespace+"/app", "ports: [{port: 80}]")
	}
	// The Gateway requests no address (""). Its Secret "cert" does not exist, because the first certificate has not been issued yet.
	putGateway(w, "edge/edge", "", "{name: http, port: 80, protocol: HTTP, "+all+"}",
		"{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: cert}]}, "+all+"}")
	return w
}

// describeSolverPlacement lists each Ingress path that was added to a Gateway listener, and then the ports on which the Gateway owns
// shop.example. For example, "http exact, 80" means that the listener "http" has the solver's exact path, and that the Gateway owns
// the hostname on port 80.
func describeSolverPlacement(m *model.Model) string {
	var places []string
	for _, h := range m.Hosts {
		for _, r := range h.Routes {
			if _, listener := h.Listener.Owner(); listener != "" && r.Source.Kind == "Ingress" {
				places = append(places, listener+" "+string(r.Match.Path.Type))
			}
		}
	}
	for _, port := range m.Gateways.Ports {
		// Port.Kept lists the hostnames that the Gateway keeps although Ingresses share its address.
		if port.Kept["shop.example"] != "" {
			places = append(places, fmt.Sprint(port.Address.Port()))
		}
	}
	return strings.Join(places, ", ")
}

// If a Gateway serves the solver's hostname, the solver is added to the Gateway's HTTP listener. For that, the solver must be in the
// namespace of the Gateway or of the route. The name of each case describes the solver.
func TestWhereASolverIsServed(t *testing.T) {
	const challenge = "/.well-known/acme-challenge/t"
	type object struct{ name, spec string }
	// With an empty host, a route serves all hostnames. With an empty match, it serves all paths.
	route := func(name, listener, host, match string) object {
		return object{"HTTPRoute " + name, fmt.Sprintf("parentRefs: [{name: edge, namespace: edge, sectionName: %s}], hostnames: [%s], "+
			"rules: [{matches: [{%s}], backendRefs: [{name: app, port: 80}]}]", listener, host, match)}
	}
	ingress := func(name, host, path, pathType string) object {
		return object{"Ingress " + name, fmt.Sprintf("ingressClassName: headgate, rules: [{host: %q, http: {paths: [{path: %s, pathType: %s, "+
			"backend: {service: {name: app, port: {number: 80}}}}]}}]", host, path, pathType)}
	}
	solver := func(namespace string) object {
		return ingress(namespace+"/solver", "shop.example", challenge, "Exact")
	}
	plain := route("shop/plain", "http", "shop.example", "")
	secure := route("shop/secure", "https", "shop.example", "")
	wildcardIngress := ingress("shop/site", "*.example", "/", "Prefix")
	for name, c := range map[string]struct {
		objects      []object // oldest first
		want         string   // see describeSolverPlacement
		wantConflict bool     // whether a HostConflict must be reported
	}{
		"in the route's namespace":   {[]object{plain, secure, solver("shop")}, "http exact, 80, 443", false},
		"in the Gateway's namespace": {[]object{plain, solver("edge")}, "http exact, 80", false},
		"in another namespace":       {[]object{plain, solver("other")}, "80", true},
		"older than the route":       {[]object{solver("shop"), plain}, "http exact, 80", false},
		"with the path type of an older cert-manager": {
			[]object{plain, ingress("shop/solver", "shop.example", challenge, "ImplementationSpecific")}, "http exact, 80", false,
		},
		"beside an HTTP route for all hostnames": {
			[]object{route("edge/all", "http", "", ""), secure, solver("shop")}, "http exact, 80, 443", false,
		},
		"beside a wildcard route": {[]object{route("shop/wide", "http", "'*.example'", ""), solver("shop")}, "http exact, 80", false},
		"in the namespace of a less specific route": {
			[]object{route("other/wide", "http", "'*.example'", ""), plain, solver("other")}, "80", true,
		},
		"for a path that a route already serves": {
			[]object{route("shop/own", "http", "shop.example", "path: {type: Exact, value: "+challenge+"}"), solver("edge")}, "80", false,
		},
		"without a token in its path": {
			[]object{plain, ingress("shop/solver", "shop.example", "/.well-known/acme-challenge", "Prefix")}, "80", true,
		},
		"beside another Ingress": {
			[]object{plain, solver("shop"), ingress("shop/site", "shop.example", "/", "Prefix")}, "http exact, 80", true,
		},
		"beside a wildcard Ingress and a route for all hostnames": {
			[]object{route("shop/all", "http", "", ""), wildcardIngress, solver("shop")}, "http exact", false,
		},
		"beside a wildcard Ingress older than the route":   {[]object{wildcardIngress, plain, solver("shop")}, "http exact", true},
		"beside a wildcard Ingress younger than the route": {[]object{plain, wildcardIngress, solver("shop")}, "http exact, 80", false},
		"without a route": {[]object{solver("edge")}, "", false},
	} {
		t.Run(name, func(t *testing.T) {
			w := solverWorld()
			for _, o := range c.objects {
				w.Spec(o.name, o.spec)
				w.Build()
			}
			r := w.Build()
			problems := string(composetest.Problems(r))
			if got := describeSolverPlacement(r.Model); got != c.want {
				t.Errorf("got %q, want %q\n%s", got, c.want, problems)
			}
			if got := strings.Contains(problems, "HostConflict"); got != c.wantConflict {
				t.Errorf("a conflict is reported: %t, want %t\n%s", got, c.wantConflict, problems)
			}
			// Delete the objects one by one, and compare each incremental build with a full build.
			for _, o := range c.objects {
				w.Put(o.name, nil)
				got := composetest.Dump(w.Build())
				want := composetest.Dump(w.FromScratch())
				if string(got) != string(want) {
					t.Errorf("without %s:\n%s\nfrom scratch:\n%s", o.name, got, want)
				}
			}
		})
	}
}

// Like any Ingress rule, a solver takes its hostname away from a server-alias. If the alias had an IP allow-list, its requests must not
// reach an unprotected HTTPRoute as a result.
func TestSolverDoesNotExposeAProtectedAlias(t *testing.T) {
	// site adds a protected Ingress for main.example, with the alias shop.example. route adds the unprotected HTTPRoute.
	site := func(w *composetest.World) {
		w.Apply("Ingress shop/site", `{metadata: {annotations: {nginx.ingress.kubernetes.io/server-alias: shop.example,
			nginx.ingress.kubernetes.io/whitelist-source-range: 192.0.2.0/24}}, spec: {ingressClassName: headgate, rules: [{host: main.example,
			http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}`)
	}
	route := func(host string) func(*composetest.World) {
		return func(w *composetest.World) {
			w.Spec("HTTPRoute shop/open", "parentRefs: [{name: edge, namespace: edge, sectionName: http}], hostnames: ['"+host+
				"'], rules: [{backendRefs: [{name: app, port: 80}]}]")
		}
	}
	for name, steps := range map[string][]func(*composetest.World){
		"a younger route": {site, route("shop.example")}, "an older route": {route("shop.example"), site},
		"a wildcard route": {route("*.example"), site},
	} {
		w := solverWorld()
		for _, step := range steps {
			step(w)
			w.Build()
		}
		w.Spec("Ingress shop/solver",
			"ingressClassName: headgate, rules: [{host: shop.example, http: {paths: [{path: /.well-known/acme-challenge/t, "+
				"pathType: Exact, backend: {service: {name: app, port: {number: 80}}}}]}}]")
		m := w.Build().Model
		gatewayOwnsHost := strings.HasSuffix(describeSolverPlacement(m), "80") // The description ends with the ports.
		for _, h := range m.Hosts {
			for _, r := range h.Routes {
				servesAllRequests := r.Unavailable == "" && r.Closings == nil // a closing makes the route reject certain requests
				if r.Source.Name == "open" && gatewayOwnsHost && servesAllRequests {
					t.Errorf("%s gets the requests of the alias", name)
				} else if r.Source.Name == "solver" && r.Unavailable != "" {
					t.Errorf("beside %s, the solver is closed: %s", name, r.Unavailable)
				}
			}
		}
		// Delete the Ingress with the alias. The incremental build must then equal a full build.
		w.Put("Ingress shop/site", nil)
		got := composetest.Dump(w.Build())
		want := composetest.Dump(w.FromScratch())
		if string(got) != string(want) {
			t.Errorf("%s, without the alias:\n%s\nfrom scratch:\n%s", name, got, want)
		}
	}
}
