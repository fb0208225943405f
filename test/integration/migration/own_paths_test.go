package migration

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/convert"
	"headgate/migrate/framework"
	"headgate/migrate/products"
	"headgate/test/kit/product"
)

// TestOwnPathsOfTheUnitFixturesAreServed checks the inputs of migrate/products, which have no requests of their own. They share their
// namespaces, so one gateway serves them in turn.
func TestOwnPathsOfTheUnitFixturesAreServed(t *testing.T) {
	const addressPrefix, maxGateways = "127.1.200.", 8
	empty := &conversionCase{settings: "{}", gateways: map[string]string{}}
	for i := 1; i <= maxGateways; i++ {
		empty.gateways[fmt.Sprint(i)] = fmt.Sprint(addressPrefix, i)
	}
	g := serveCases(t, []*conversionCase{empty})
	files, err := filepath.Glob("../../../migrate/products/testdata/*/*.yaml")
	product.Must(t, err)
	answered := 0
	for _, file := range files {
		for i, text := range strings.Split(product.Read(t, file), "\n...\n") {
			t.Run(fmt.Sprint(filepath.Base(file), "-", i), func(t *testing.T) {
				c := &conversionCase{file: file, namespace: "shop", gateways: map[string]string{}}
				c.input = splitManifests(t, file, []byte(text))
				input := framework.NewInput(products.All())
				for _, o := range c.input {
					input.Add(c.parseObject(t, o))
				}
				result, err := convert.Run(t.Context(), input, convert.Options{Products: products.All(), WithSecrets: true})
				product.Must(t, err)
				c.services = startServices(t, c, splitManifests(t, file, result.Objects), "127.0.0.1")
				c.buildManifests(t, result, addressPrefix)
				g.Write("fixture.yaml", c.objects)
				g.Settle(t)
				answered += c.checkOwnPaths(t)
			})
		}
	}
	if answered < len(files) {
		t.Errorf("only %d requests for %d files have reached a rule", answered, len(files))
	}
}

// checkOwnPaths requests the paths of every converted rule on every listener, and fails if the guard against ambiguous URLs refuses one.
// It returns the number of requests that have reached a rule.
func (c *conversionCase) checkOwnPaths(t *testing.T) (answered int) {
	var routes []gatewayv1.HTTPRoute
	type endpoint struct{ address, scheme, port string }
	var endpoints []endpoint
	for _, o := range splitManifests(t, c.file, []byte(c.objects)) {
		switch o.Kind {
		case "HTTPRoute":
			var route gatewayv1.HTTPRoute
			product.Must(t, json.Unmarshal(o.JSON, &route))
			routes = append(routes, route)
		case "Gateway":
			for _, l := range c.parseObject(t, o).Get("spec.listeners").Items() {
				e := endpoint{c.gateways[o.Key.Name], strings.ToLower(l.Get("protocol").Text()), l.Get("port").Text()}
				if strings.HasPrefix(e.scheme, "http") && !slices.Contains(endpoints, e) {
					endpoints = append(endpoints, e)
				}
			}
		}
	}
	for _, route := range routes {
		for _, e := range endpoints {
			for _, r := range ownRequests(route, e.scheme, e.port) {
				got, err := r.send(t, e.address)
				if err != nil || got("status") == "404" { // The route is not on this listener, or the host asks for a client certificate.
					continue
				}
				answered++
				if got("status") == "400" && strings.Contains(got("body"), "the URL is ambiguous") {
					t.Errorf("%s: the guard refuses %s %s, which route %s names", c.file, r.method, r.url, route.Name)
				}
			}
		}
	}
	return answered
}

func ownRequests(route gatewayv1.HTTPRoute, scheme, port string) (all []request) {
	hosts := route.Spec.Hostnames
	if len(hosts) == 0 {
		hosts = []gatewayv1.Hostname{"any.test"}
	}
	for _, rule := range route.Spec.Rules {
		matches := rule.Matches
		if len(matches) == 0 {
			matches = []gatewayv1.HTTPRouteMatch{framework.Prefix("/")}
		}
		for _, m := range matches {
			r, query := request{method: string(*cmp.Or(m.Method, new(gatewayv1.HTTPMethodGet)))}, url.Values{}
			for _, h := range m.Headers {
				r.headers = append(r.headers, string(h.Name)+":"+h.Value)
			}
			for _, q := range m.QueryParams {
				query.Set(string(q.Name), q.Value)
			}
			for _, path := range ownPaths(m) {
				for _, host := range hosts {
					r.url = strings.TrimSuffix(scheme+"://"+strings.Replace(string(host), "*", "any", 1)+":"+port+path+"?"+query.Encode(), "?")
					all = append(all, r)
				}
			}
		}
	}
	return all
}

func ownPaths(m gatewayv1.HTTPRouteMatch) []string {
	switch kind, path := framework.PathOf(m); kind {
	case gatewayv1.PathMatchExact:
		return []string{path}
	case gatewayv1.PathMatchRegularExpression: // A regex has no path of its own, so try its literal start.
		start := cmp.Or(framework.LiteralPrefix(path), "/")
		return slices.DeleteFunc([]string{start, start + "x", start + "/x", start + "1"}, func(sample string) bool {
			matches, _ := regexp.MatchString("^(?:"+path+")$", sample)
			return !matches
		})
	default:
		bare := strings.TrimSuffix(path, "/")
		return slices.Compact([]string{path, bare + "/", bare + "/x"})
	}
}
