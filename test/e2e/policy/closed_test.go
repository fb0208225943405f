package policy_test

import "testing"

// A route fails closed if it references a policy that is missing, not shared with its namespace, or invalid, or if the reference
// itself is malformed. An Ingress then returns 503, and an HTTPRoute returns 500. The result "web" means that the backend responded.
func TestWhatNamesAnUnusablePolicyIsClosed(t *testing.T) {
	t.Parallel()
	s, other := newSite(t), newSite(t)
	other.policy("private", "shareWith: [elsewhere]")
	other.policy("public", "shareWith: ['test-*']")
	s.policy("typo", "authenticat: [{apiKey: {secret: keys}}]")
	s.gateway("") // the Gateway references no policy
	s.ingress("open", "/", other.namespace+"/public")
	s.route("open", other.namespace+"/public", rule("/"), rule("/rule", "late"))
	// Each entry gets an Ingress and an HTTPRoute for the path /<key>, which reference the policy in the value.
	closed := map[string]string{"missing": "late", "unshared": other.namespace + "/private", "unknown": "typo", "unreadable": "a b"}
	for name, policies := range closed {
		s.ingress(name, "/"+name, policies)
		s.route(name, policies, rule("/"+name))
	}
	routes := "http://" + s.routeHost
	s.await(get(routes+"/"), "web")
	s.expect(get("/"), "web")
	s.expect(get(routes+"/rule"), "500")
	for name := range closed {
		s.expect(get("/"+name), "503")
		s.expect(get(routes+"/"+name), "500")
	}
	s.reports("missing", "there is no EdgePolicy "+s.namespace+"/late")
	s.reports("unshared", "PolicyNotShared")
	s.reports("typo", "the field is unknown")

	// Creating the missing policy opens its routes.
	s.policy("late", "shareWith: []")
	s.expect(get("/missing"), "web")
	s.expect(get(routes+"/rule"), "web")

	// Routes close again if their Gateway references a missing policy, if a policy gets a syntax error, or if it is deleted.
	s.gateway("gone")
	s.write("policy-late", "apiVersion: headgate.io/v1alpha1\nkind: EdgePolicy\nmetadata: {name: late, namespace: "+s.namespace+"}\nspec: {shareWith: [\n")
	s.expect(get(routes+"/"), "500")
	s.expect(get("/missing"), "503")

	other.remove("policy-public")
	s.expect(get("/"), "503")
}
