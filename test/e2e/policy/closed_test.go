package policy_test

import "testing"

// A route fails closed if it references a policy that is missing, not shared with its namespace, or invalid, or if the reference
// itself is malformed. An Ingress then returns 503, and an HTTPRoute returns 500. The result "web" means that the backend responded.
func TestRouteWithUnusablePolicyFailsClosed(t *testing.T) {
	t.Parallel()
	// Each site has its own namespace, whose name starts with "test-". A policy's shareWith lists the other namespaces that may use it.
	s, other := newSite(t), newSite(t)
	other.applyPolicy("private", "shareWith: [elsewhere]")
	other.applyPolicy("public", "shareWith: ['test-*']")
	s.applyPolicy("typo", "authenticat: [{apiKey: {secret: keys}}]")
	s.applyGateway("")                                     // the Gateway references no policy
	s.applyIngress("open", "/", other.namespace+"/public") // name, path, policy
	// Arguments of applyHTTPRoute: name, policy and rules. The whole HTTPRoute uses the policy "public". Its rule for /rule also uses the
	// policy "late", which does not exist yet.
	s.applyHTTPRoute("open", other.namespace+"/public", ruleWithPolicies("/"), ruleWithPolicies("/rule", "late"))
	// Each entry gets an Ingress and an HTTPRoute for the path /<key>. Both reference the policy in the entry's value. The policy "late" does
	// not exist, "private" is not shared with this namespace, "typo" has an unknown field, and "a b" is not a valid name.
	badReferences := map[string]string{"missing": "late", "unshared": other.namespace + "/private", "unknown": "typo", "unreadable": "a b"}
	for name, policies := range badReferences {
		s.applyIngress(name, "/"+name, policies)
		s.applyHTTPRoute(name, policies, ruleWithPolicies("/"+name))
	}
	httpRouteURL := "http://" + s.routeHost
	s.awaitResponse(get(httpRouteURL+"/"), "web")
	s.expectResponse(get("/"), "web") // a URL without a hostname goes to the Ingresses
	s.expectResponse(get(httpRouteURL+"/rule"), "500")
	for name := range badReferences {
		s.expectResponse(get("/"+name), "503")
		s.expectResponse(get(httpRouteURL+"/"+name), "500")
	}
	// The daemon must explain each cause in a problem report for the named object.
	s.awaitProblem("missing", "there is no EdgePolicy "+s.namespace+"/late")
	s.awaitProblem("unshared", "PolicyNotShared")
	s.awaitProblem("typo", "the field is unknown")

	// Creating the missing policy opens its routes.
	s.applyPolicy("late", "shareWith: []")
	s.expectResponse(get("/missing"), "web")
	s.expectResponse(get(httpRouteURL+"/rule"), "web")

	// The routes fail closed again in three cases. First, their Gateway references a policy that does not exist.
	s.applyGateway("gone")
	// Second, their policy gets a syntax error. This overwrites the manifest file of "late" with YAML whose brackets are not closed.
	s.applyVerbatim("policy-late",
		"apiVersion: headgate.io/v1alpha1\nkind: EdgePolicy\nmetadata: {name: late, namespace: "+s.namespace+"}\nspec: {shareWith: [\n")
	s.expectResponse(get(httpRouteURL+"/"), "500")
	s.expectResponse(get("/missing"), "503")

	// Third, their policy is deleted.
	other.remove("policy-public")
	s.expectResponse(get("/"), "503")
}
