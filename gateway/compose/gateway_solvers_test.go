package compose_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"headgate/gateway/compose/composetest"
	"headgate/gateway/model"
)

// solverWorld has the Gateway edge/edge on the addresses of the hosts. Its listeners admit routes of all namespaces.
func solverWorld() *composetest.World {
	const all = "allowedRoutes: {namespaces: {from: All}}"
	w := composetest.NewWorld()
	w.Options.Addresses.Pools = nil
	w.Options.Listeners = append(w.Options.Listeners, model.Listener{Scheme: model.HTTPS, Address: netip.MustParseAddrPort("0.0.0.0:443")})
	w.Spec("IngressClass headgate", "controller: headgate.io/ingress")
	for _, namespace := range []string{"edge", "shop", "other"} {
		w.Spec("Service "+namespace+"/app", "ports: [{port: 80}]")
	}
	// As before the first certificate is issued, its Secret is missing.
	putGateway(w, "edge/edge", "", "{name: http, port: 80, protocol: HTTP, "+all+"}",
		"{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: cert}]}, "+all+"}")
	return w
}

// solverPlaces lists the paths of Ingresses on listeners, and the ports that keep a name for a listener.
func solverPlaces(m *model.Model) string {
	var places []string
	for _, h := range m.Hosts {
		for _, r := range h.Routes {
			if _, listener := h.Listener.Owner(); listener != "" && r.Source.Kind == "Ingress" {
				places = append(places, listener+" "+string(r.Match.Path.Type))
			}
		}
	}
	for _, port := range m.Gateways.Ports {
		if port.Kept["shop.example"] != "" {
			places = append(places, fmt.Sprint(port.Address.Port()))
		}
	}
	return strings.Join(places, ", ")
}

func TestWhereASolverIsServed(t *testing.T) {
	const challenge = "/.well-known/acme-challenge/t"
	route := func(name, listener, host, match string) [2]string {
		return [2]string{"HTTPRoute " + name, fmt.Sprintf("parentRefs: [{name: edge, namespace: edge, sectionName: %s}], hostnames: [%s], "+
			"rules: [{matches: [{%s}], backendRefs: [{name: app, port: 80}]}]", listener, host, match)}
	}
	ingress := func(name, host, path, pathType string) [2]string {
		return [2]string{"Ingress " + name, fmt.Sprintf("ingressClassName: headgate, rules: [{host: %q, http: {paths: [{path: %s, pathType: %s, "+
			"backend: {service: {name: app, port: {number: 80}}}}]}}]", host, path, pathType)}
	}
	solver := func(namespace string) [2]string {
		return ingress(namespace+"/solver", "shop.example", challenge, "Exact")
	}
	plain, secure := route("shop/plain", "http", "shop.example", ""), route("shop/secure", "https", "shop.example", "")
	for name, c := range map[string]struct {
		objects  [][2]string // the oldest first
		want     string
		conflict bool
	}{
		"of the route's namespace":   {[][2]string{plain, secure, solver("shop")}, "http exact, 80, 443", false},
		"of the Gateway's namespace": {[][2]string{plain, solver("edge")}, "http exact, 80", false},
		"of another namespace":       {[][2]string{plain, solver("other")}, "80", true},
		"older than the route":       {[][2]string{solver("shop"), plain}, "http exact, 80", false},
		"of an older cert-manager":   {[][2]string{plain, ingress("shop/solver", "shop.example", challenge, "ImplementationSpecific")}, "http exact, 80", false},
		"beside a redirect for all":  {[][2]string{route("edge/all", "http", "", ""), secure, solver("shop")}, "http exact, 80, 443", false},
		"beside a wildcard":          {[][2]string{route("shop/wide", "http", "'*.example'", ""), solver("shop")}, "http exact, 80", false},
		"of a less specific route":   {[][2]string{route("other/wide", "http", "'*.example'", ""), plain, solver("other")}, "80", true},
		"for a path that a rule has": {[][2]string{route("shop/own", "http", "shop.example", "path: {type: Exact, value: "+challenge+"}"), solver("edge")}, "80", false},
		"without a token":            {[][2]string{plain, ingress("shop/solver", "shop.example", "/.well-known/acme-challenge", "Prefix")}, "80", true},
		"beside another Ingress":     {[][2]string{plain, solver("shop"), ingress("shop/site", "shop.example", "/", "Prefix")}, "http exact, 80", true},
		"below a wildcard Ingress":   {[][2]string{route("shop/all", "http", "", ""), ingress("shop/site", "*.example", "/", "Prefix"), solver("shop")}, "http exact", false},
		"without a route":            {[][2]string{solver("edge")}, "", false},
	} {
		t.Run(name, func(t *testing.T) {
			w := solverWorld()
			for _, o := range c.objects {
				w.Spec(o[0], o[1])
				w.Build()
			}
			r := w.Build()
			problems := string(composetest.Problems(r))
			if got := solverPlaces(r.Model); got != c.want || strings.Contains(problems, "HostConflict") != c.conflict {
				t.Errorf("got %q, want %q\n%s", got, c.want, problems)
			}
			for _, o := range c.objects {
				w.Put(o[0], nil)
				if got, want := composetest.Dump(w.Build()), composetest.Dump(w.FromScratch()); string(got) != string(want) {
					t.Errorf("without %s:\n%s\nfrom scratch:\n%s", o[0], got, want)
				}
			}
		})
	}
}
