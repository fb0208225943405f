package protection_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
)

// A listener narrows the routes for its own wildcard, for a wider one and for any host to one name. The route with the most specific
// hostname wins there, even against a more specific match. This file says when that must not cost a request its check.

const hiddenCheckRefuses = "a check behind a more specific hostname refuses"

// outrankedBy returns the rules of the later groups whose match is more specific than the winner's, the most specific first.
func outrankedBy(winner choice, req request, path string, laterGroups [][]*object) (outranked []choice) {
	for _, o := range slices.Concat(laterGroups...) {
		for _, r := range o.rules {
			if r.matchesRequest(req, path) && r.score() > winner.score() {
				outranked = append(outranked, choice{object: o, rule: r, neighbours: winner.neighbours})
			}
		}
	}
	slices.SortStableFunc(outranked, func(a, b choice) int { return b.score() - a.score() })
	return outranked
}

func (s scene) checksLostTo(winner, outranked choice, req request) []check {
	if outranked.namespace != winner.namespace {
		return nil
	}
	return where(s.ownAccessChecks(outranked, req), func(lost check) bool {
		return !slices.ContainsFunc(s.checksOn(winner, req), func(kept check) bool { return kept.name == lost.name })
	})
}

// failedHiddenCheck returns a check of the most specific outranked rule that the request fails, if the winner leads to that rule's Service.
func (s scene) failedHiddenCheck(winner choice, req request, path string) *check {
	if len(winner.outranked) == 0 {
		return nil
	}
	hidden := winner.outranked[0]
	lacksAService := func(r rule) bool {
		return slices.ContainsFunc(winner.backends, func(service string) bool { return !slices.Contains(r.backends, service) })
	}
	if lacksAService(hidden.rule) || winner.neighbours[0].forbidsPath(hidden.namespace, hidden.path) {
		return nil
	}
	// A last good version may take the request to another Service, or protect another one.
	for _, o := range s.find(httpRoute, func(o *object) bool { return o.mistake != nil && o.previous != nil }) {
		ledElsewhere := func(earlier *object) bool {
			return slices.ContainsFunc(earlier.rules, func(r rule) bool { return r.path == hidden.path && lacksAService(r) })
		}
		if o != hidden.object || slices.ContainsFunc(o.versions(), ledElsewhere) {
			return nil
		}
	}
	return s.firstFailedCheck(hidden, s.checksLostTo(winner, hidden, req), req, path)
}

func (s scene) mayCloseForHiddenCheck(winner choice, req request) bool {
	for _, hidden := range winner.outranked {
		if hidden.namespace != winner.namespace {
			continue
		}
		if !s.isValid(hidden.object) || winner.neighbours[0].forbidsPath(hidden.namespace, hidden.path) {
			return true
		}
		shared := where(winner.backends, func(service string) bool { return slices.Contains(hidden.backends, service) })
		if len(shared) > 0 && len(s.checksLostTo(winner, hidden, req)) > 0 {
			return true
		}
		if isException := len(shared) == len(winner.backends); isException {
			return false
		}
	}
	return false
}

// So many protected rules exceed the size of one route's deny prefixes.
func TestAMoreSpecificHostnameClosesOnlyTheProtectedPaths(t *testing.T) {
	const routeCount, rulesPerRoute = 15, 16
	recorder := startBackends(t)
	w := &world{number: 1, domain: "w1.test", namespaces: [2]string{"w1-a", "w1-b"}}
	route := func(name, hostnames string, rules ...string) string {
		return fmt.Sprintf("{apiVersion: %s/v1, kind: HTTPRoute, metadata: {namespace: w1-a, name: %s},\n"+
			"  spec: {parentRefs: [{name: edge}], hostnames: [%s], rules: [%s]}}", gatewayAPI, name, hostnames, strings.Join(rules, ", "))
	}
	ruleFor := func(path, filters string) string {
		return "{matches: [{path: " + path + "}], filters: [" + filters + "], backendRefs: [{name: web, port: 80}]}"
	}
	const guard = "{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: office}}"
	manifests := []string{
		serviceManifest("w1-a", "web", w.addressOf("w1-a/web")),
		"{apiVersion: " + gatewayAPI + `/v1, kind: Gateway, metadata: {namespace: w1-a, name: edge},
		  spec: {gatewayClassName: headgate, listeners: [{name: http, protocol: HTTP, port: 80, hostname: a.w1.test}]}}`,
		`{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {namespace: w1-a, name: office},
		  spec: {clients: {allow: [` + office + "/32]}}}",
		route("shop", "a.w1.test", ruleFor("{value: /}", "")),
		route("admin", "", ruleFor("{value: /administration}", guard), ruleFor("{value: /administration/help}", "")),
		route("last", "", ruleFor(`{type: RegularExpression, value: "/r/[0-9]+"}`, guard)),
	}
	statusByPath := map[string]int{
		"/": http.StatusOK, "/administration/help": http.StatusOK, "/administrations": http.StatusOK, "/r/x": http.StatusOK,
		"/administration": http.StatusServiceUnavailable, "/r/7": http.StatusServiceUnavailable,
	}
	for i := range routeCount {
		var rules []string
		for k := range rulesPerRoute {
			path := fmt.Sprintf("/p%d-%d", i, k)
			rules = append(rules, ruleFor("{value: "+path+"}", guard))
			statusByPath[path+"/x"], statusByPath[path+"x"] = http.StatusServiceUnavailable, http.StatusOK
		}
		manifests = append(manifests, route(fmt.Sprint("more", i), "", rules...))
	}
	gw := newTestGateway(t, sourceFolder, settings{})
	gw.start()
	client := rawClient{}
	defer client.close()
	verify := func() {
		t.Helper()
		gw.write(map[string][]document{"w1": {{id: "w1", text: strings.ReplaceAll(strings.Join(manifests, "\n---\n"), "\t", " ")}}})
		gw.awaitSync()
		for path, want := range statusByPath {
			got := client.sendWithNewID(request{
				port: httpPort, method: "GET", host: "a.w1.test", hostHeader: "a.w1.test", target: path, client: outsider,
			})
			if arrivals := recorder.take(got.requestID); got.status != want || (len(arrivals) > 0) != (want == http.StatusOK) {
				t.Errorf("%s: got %s after %d arrivals, want %d", path, got.statusText, len(arrivals), want)
			}
		}
	}
	verify()
	// Longer patterns go first, and so leave no room for the pattern of the route "last".
	var patterns []string
	for k := range rulesPerRoute {
		patterns = append(patterns, ruleFor(fmt.Sprintf(`{type: RegularExpression, value: "/%d%s.*"}`, k, strings.Repeat("z", 400-25*k)), guard))
	}
	for i := range 3 {
		manifests = append(manifests, route(fmt.Sprint("patterns", i), "", patterns...))
	}
	delete(statusByPath, "/administration/help") // Beyond the limit, a protected path has no exceptions.
	verify()
}
