package compose_test

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
)

const (
	officeOnly     = "clients: {allow: [192.0.2.0/24]}"
	requiresAPIKey = "authenticate: [{apiKey: {secret: keys}}]"
	apiKeySecret   = "stringData: {ann: 0123456789abcdef0123}"
	toApp          = "backendRefs: [{name: app, port: 80}]"
	appPort        = "{service: {name: app, port: {number: 80}}}"
)

type policyWorld struct {
	*composetest.World
	t *testing.T
}

func newPolicyWorld(t *testing.T) policyWorld {
	w := policyWorld{composetest.NewWorld(), t}
	w.Spec("IngressClass headgate", "controller: headgate.io/ingress")
	w.Spec("Service a/app", "ports: [{port: 80}]")
	return w
}

// annotations are additional ingress-nginx annotations without their prefix, written as "name: value".
func (w policyWorld) putWithPolicies(name, policies, spec string, annotations ...string) {
	all := "headgate.io/policies: '" + policies + "'"
	for _, a := range annotations {
		all += ", nginx.ingress.kubernetes.io/" + a
	}
	w.Apply(name, "{metadata: {annotations: {"+all+"}}, spec: {"+spec+"}}")
}

func (w policyWorld) putIngress(name, path, policies string, annotations ...string) {
	w.putWithPolicies("Ingress "+name, policies, "ingressClassName: headgate, rules: [{host: x.example, http: {paths: [{path: "+path+
		", pathType: Prefix, backend: "+appPort+"}]}}]", annotations...)
}

func (w policyWorld) putGateway(policies string) {
	w.putWithPolicies("Gateway a/edge", policies,
		"gatewayClassName: us, listeners: [{name: web, port: 80, protocol: HTTP}, {name: tcp, port: 25, protocol: TCP}]")
}

func policyRule(path, policy string) string {
	return "{matches: [{path: {value: " + path +
		"}}], filters: [{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: " + policy + "}}], " + toApp + "}"
}

// expectRoutes builds the model, checks that the incremental build equals a full build, and expects one line for each route:
//
//	"/shop"                          the path is served without filters
//	"/shop closed"                   the path rejects all requests
//	"/shop clients:p/base:a/office"  the path has the filter "clients", which combines the policies p/base and a/office
func (w policyWorld) expectRoutes(want ...string) *compose.Result {
	w.t.Helper()
	r := w.Build()
	var got []string
	for _, host := range r.Model.Hosts {
		for _, route := range host.Routes {
			words := []string{}
			for _, f := range route.Filters {
				word := f.Kind()
				for _, origin := range filter.Origins(f) {
					word += ":" + origin.Policy
				}
				words = append(words, word)
			}
			slices.Sort(words)
			description := strings.Join(words, " ")
			if route.Unavailable != "" {
				description = "closed"
			}
			got = append(got, strings.TrimSpace(route.Match.Path.Value+" "+description))
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		w.t.Errorf("got %q, want %q\n%s", got, want, composetest.Problems(r))
	}
	again := w.FromScratch()
	if !reflect.DeepEqual(r.Model.Hosts, again.Model.Hosts) || !reflect.DeepEqual(r.Policies, again.Policies) {
		w.t.Errorf("a build from scratch differs:\n%s\n%s", composetest.Dump(r), composetest.Dump(again))
	}
	return r
}

func (w policyWorld) expectProblems(texts ...string) {
	w.t.Helper()
	problems := string(composetest.Problems(w.Build()))
	for _, text := range texts {
		if !strings.Contains(problems, text) {
			w.t.Errorf("no problem has %q:\n%s", text, problems)
		}
	}
}

// Policies are attached at four levels: configuration, Gateway, route and rule. The IP allow-lists (clients) of all levels apply, but
// only the most specific circuit breaker does.
func TestAllChecksApplyAndTheMostSpecificBlockWins(t *testing.T) {
	w := newPolicyWorld(t)
	// The missing policy p/gone does no harm, because it applies only to other namespaces.
	w.Options.Policies = []edgepolicy.Default{
		{Policy: snapshot.Key{Namespace: "p", Name: "base"}}, {Policy: snapshot.Key{Namespace: "p", Name: "gone"}, Namespaces: []string{"b*"}},
	}
	w.Spec("EdgePolicy p/base", officeOnly, "breaker: {pause: 1m}")
	for _, name := range []string{"edge", "route", "rule"} {
		w.Spec("EdgePolicy a/"+name, officeOnly, "breaker: {pause: 1m}")
	}
	w.putGateway("edge")
	w.putWithPolicies("HTTPRoute a/r",
		"route", "parentRefs: [{name: edge}], rules: ["+policyRule("/again", "edge")+", "+policyRule("/own", "rule")+", {"+toApp+"}]")
	w.putIngress("a/i", "/ingress", "")
	r := w.expectRoutes(
		"/ breaker:a/route clients:p/base:a/edge:a/route",
		"/again breaker:a/edge clients:p/base:a/edge:a/route", // the rule repeats a/edge, which makes it the most specific policy
		"/ingress breaker:p/base clients:p/base",
		"/own breaker:a/rule clients:p/base:a/edge:a/route:a/rule")
	var users []int
	for _, status := range r.Policies {
		users = append(users, status.Users)
	}
	// Users counts the objects that reference or inherit a policy. The list is in the order a/edge, a/route, a/rule, p/base. For example, the
	// two users of a/edge are the Gateway and its HTTPRoute.
	if !slices.Equal(users, []int{2, 1, 1, 2}) {
		t.Errorf("the policies have %v users", users)
	}
}

func TestRoutesFailClosedUntilTheirPolicyIsReady(t *testing.T) {
	w := newPolicyWorld(t)
	w.putGateway("")
	w.putIngress("a/i", "/ingress", "p/login")
	w.putWithPolicies("HTTPRoute a/r", "p/login", "parentRefs: [{name: edge}], rules: [{"+toApp+"}]")
	expectClosed := func(reason string) {
		t.Helper()
		r := w.expectRoutes("/ closed", "/ingress closed")
		status := gatewayapi.StatusesOf(r.Report).Routes["HTTPRoute"][0].Status
		if got := status.Parents[0].Conditions[1]; got.Reason != reason { // the second condition is ResolvedRefs
			t.Errorf("the route has %+v, want %s", got, reason)
		}
	}
	expectClosed("PolicyNotFound")
	w.Spec("EdgePolicy p/login", requiresAPIKey)
	expectClosed("PolicyNotShared")
	w.Spec("EdgePolicy p/login", requiresAPIKey, "shareWith: [a]")
	w.Apply("Secret a/keys", apiKeySecret) // This Secret is not in the policy's namespace, so it does not count.
	expectClosed("PolicyNotReady")
	w.expectProblems("there is no Secret p/keys")

	w.Apply("Secret p/keys", apiKeySecret)
	before := w.expectRoutes("/ authenticate:p/login", "/ingress authenticate:p/login").Model.Shared
	// Model.Shared holds the list of API keys, and the routes refer to that list by name. The name must change when a key changes.
	w.Apply("Secret p/keys", "stringData: {ann: 0123456789abcdef01234}") // like apiKeySecret, with one more digit
	after := w.Build().Model.Shared
	if len(before) != 1 || len(after) != 1 || before[0].Name == after[0].Name {
		t.Errorf("the lists of keys were %v and are %v, want one list with a new name", before, after)
	}
	// The authenticate block is misplaced outside spec.
	w.Apply("EdgePolicy p/login", "{spec: {shareWith: [a]}, "+requiresAPIKey+"}")
	expectClosed("PolicyNotReady")
	w.Put("EdgePolicy p/login", nil)
	expectClosed("PolicyNotFound")
	if r := w.Build(); len(r.Model.Shared)+len(r.BackendSecrets)+len(r.Policies) > 0 {
		t.Errorf("the policy has left %v, %v, %v", r.Model.Shared, r.BackendSecrets, r.Policies)
	}
}

// After an invalid edit, the last good version of a policy is served only if the edit cannot have changed access control.
func TestLastGoodVersionOfAPolicy(t *testing.T) {
	const served = "/ breaker:a/p clients:a/p"
	const invalidBreaker = "breaker: {pause: soon}"
	// The table maps an invalid edit of the spec to the expected route. Only the first edit certainly leaves access control unchanged.
	// In the second and third, the "allow" inside breaker could be an access check that was indented by mistake.
	for edit, want := range map[string]string{
		officeOnly + ", " + invalidBreaker:                       served,
		officeOnly + ", breaker: {pause: 1m, allow: [{}]}":       "/ closed",
		officeOnly + ", breaker: {pause: {allow: 1}}":            "/ closed",
		officeOnly + ", except: [{path: /a}], " + invalidBreaker: "/ closed",
		officeOnly + ", shareWith: [b], " + invalidBreaker:       "/ closed",
		officeOnly + ", maintenance: {}, " + invalidBreaker:      "/ closed",
		officeOnly + ", breaker: {pause: 1m}, authenticate: []":  "/ closed",
		"clients: {allow: [192.0.2.0/25]}, " + invalidBreaker:    "/ closed",
		"clients: {allow: [192.0.2.0/33]}":                       "/ closed",
		"":                                                       "/ closed",
	} {
		w := newPolicyWorld(t)
		w.putIngress("a/i", "/", "p")
		w.Spec("EdgePolicy a/p", officeOnly, "breaker: {pause: 1m}")
		w.expectRoutes(served)
		w.Spec("EdgePolicy a/p", edit)
		w.expectRoutes(want)
		w.Restart()
		w.expectRoutes(want)
		w.Put("EdgePolicy a/p", nil)
		w.Build()
		if kept := w.Restart().EdgePolicies; len(kept) > 0 {
			t.Errorf("%s: the deleted policy is kept", edit)
		}
	}
}

// An invalid edit may also add or remove the object's reference to the policy p. Either way, the object must never be served without p.
// So the last good version of an Ingress stays served if that version references p. Otherwise the route is closed.
func TestABrokenObjectNeverLosesAPolicy(t *testing.T) {
	const invalidAnnotation = "load-balance: fastest"
	const invalidRule = "{matches: [{path: {type: RegularExpression, value: '/(broken'}}]}"
	for _, c := range []struct{ policyBefore, policyAfter, wantRoute string }{
		{policyBefore: "", policyAfter: "p", wantRoute: "closed"},
		{policyBefore: "q", policyAfter: "p", wantRoute: "closed"},
		{policyBefore: "p", policyAfter: "p", wantRoute: "clients:a/p"},
		{policyBefore: "p", policyAfter: "", wantRoute: "clients:a/p"},
	} {
		w := newPolicyWorld(t)
		w.Spec("EdgePolicy a/p", officeOnly)
		w.Spec("EdgePolicy a/q", officeOnly)
		w.putIngress("a/i", "/", c.policyBefore)
		w.Build()
		w.putIngress("a/i", "/", c.policyAfter, invalidAnnotation)
		w.expectRoutes("/ " + c.wantRoute)
		w.Restart()
		w.expectRoutes("/ " + c.wantRoute)

		w.Put("Ingress a/i", nil)
		w.putGateway("")
		w.putWithPolicies("HTTPRoute a/r", c.policyBefore, "parentRefs: [{name: edge}], rules: [{"+toApp+"}]")
		w.Build()
		w.putWithPolicies("HTTPRoute a/r", c.policyAfter, "parentRefs: [{name: edge}], rules: [{"+toApp+"}, "+invalidRule+"]")
		for _, route := range w.Build().Model.Hosts[0].Routes {
			if !slices.Equal(route.Policies, []string{"a/p"}) {
				t.Errorf("from %q to %q: %s has the policies %q", c.policyBefore, c.policyAfter, route.Match.Path.Value, route.Policies)
			}
		}
	}
}

func TestAMisspelledAnnotationCloses(t *testing.T) {
	for _, name := range []string{
		"headgate.io/policy", "Headgate.io/Policies", "hedgate.io/policies", "headgate.io/edge-policies", "nginx.ingress.kubernetes.io/policies",
	} {
		w := newPolicyWorld(t)
		w.Apply("Ingress a/i", "{metadata: {annotations: {"+name+": p}}, spec: {ingressClassName: headgate, defaultBackend: "+appPort+"}}")
		w.expectRoutes("/ closed")
		w.expectProblems("write headgate.io/policies")
		// No problem may claim that the Ingress is "served without" the annotation, because the Ingress is closed.
		if problems := string(composetest.Problems(w.Build())); strings.Contains(problems, "served without") {
			t.Errorf("%s is said to be served:\n%s", name, problems)
		}
	}
}

// The reference to a policy belongs in metadata.annotations. If it is in the labels, or in a Gateway's spec.infrastructure, the routes must
// fail closed.
func TestAMisplacedAnnotationCloses(t *testing.T) {
	const (
		inLabels = "metadata: {labels: {headgate.io/policies: p}}"
		route    = "parentRefs: [{name: edge}], rules: [{" + toApp + "}]"
		gateway  = "gatewayClassName: us, listeners: [{name: web, port: 80, protocol: HTTP}]"
	)
	for name, text := range map[string]string{
		"Ingress a/i":    "{" + inLabels + ", spec: {ingressClassName: headgate, defaultBackend: " + appPort + "}}",
		"HTTPRoute a/r":  "{" + inLabels + ", spec: {" + route + "}}",
		"Gateway a/edge": "{spec: {infrastructure: {annotations: {headgate.io/policies: p}}, " + gateway + "}}",
	} {
		w := newPolicyWorld(t)
		if name != "Ingress a/i" {
			w.Spec("Gateway a/edge", gateway)
			w.Spec("HTTPRoute a/r", route)
			w.expectRoutes("/")
		}
		w.Apply(name, text)
		w.expectRoutes("/ closed")
		w.expectProblems("move it to metadata.annotations")
	}
}

// Policies cannot check TCP or TLS passthrough traffic, so a policy with a check, or a missing policy, must block that traffic.
func TestChecksBlockTCPAndPassthrough(t *testing.T) {
	w := newPolicyWorld(t)
	// TLS passthrough needs an HTTPS listener. Its address does not matter here.
	w.Options.Listeners = append(w.Options.Listeners, model.Listener{Scheme: model.HTTPS, Address: w.Options.Listeners[0].Address})
	w.Spec("EdgePolicy a/check", officeOnly)
	w.Spec("EdgePolicy a/fast", "breaker: {pause: 1m}")
	for _, c := range []struct {
		gatewayPolicy, routePolicy string
		served                     bool
	}{
		{gatewayPolicy: "fast", routePolicy: "fast", served: true},
		{gatewayPolicy: "check", served: false},
		{routePolicy: "check", served: false},
		{served: true},
		{gatewayPolicy: "gone", served: false}, // no such policy exists
	} {
		w.putGateway(c.gatewayPolicy)
		w.putWithPolicies("TCPRoute a/tcp", c.routePolicy, "parentRefs: [{name: edge}], rules: [{"+toApp+"}]")
		// An Ingress has no Gateway, so it references the policy of the case directly.
		ingressPolicy := c.routePolicy
		if ingressPolicy == "" {
			ingressPolicy = c.gatewayPolicy
		}
		w.putIngress("a/i", "/", ingressPolicy, "ssl-passthrough: 'true'")
		m := w.Build().Model
		forwarded := slices.ContainsFunc(m.Streams, func(s *model.Stream) bool { return s.Name == "tcp" && s.Backends[0].Upstream != "" })
		if forwarded != c.served || m.Hosts[0].Passthrough != c.served {
			t.Errorf("%+v: forwarded: %t, passed through: %t", c, forwarded, m.Hosts[0].Passthrough)
		}
	}
}

func TestThePolicyThatEndsAPassthroughIsNamed(t *testing.T) {
	w := newPolicyWorld(t)
	w.Options.Listeners = append(w.Options.Listeners, model.Listener{Scheme: model.HTTPS, Address: w.Options.Listeners[0].Address})
	w.Spec("EdgePolicy a/check", officeOnly)
	w.Spec("EdgePolicy a/fast", "breaker: {pause: 1m}")
	w.putIngress("a/i", "/", "fast, check", "ssl-passthrough: 'true'")
	w.expectProblems("EdgePolicy a/check checks the requests of Ingress a/i")
}

// Two Ingresses have the same path, and only the younger one references a policy with a check. Requests must not bypass that check.
func TestPoliciesAmongOtherIngresses(t *testing.T) {
	w := newPolicyWorld(t)
	w.Spec("EdgePolicy a/check", officeOnly)
	w.Spec("EdgePolicy a/fast", "breaker: {pause: 1m}")
	// A canary Ingress takes a share of the main Ingress's requests. If it has a check, it gets them only if the main Ingress has that too.
	w.putIngress("a/main", "/", "fast")
	w.Spec("Service a/next", "ports: [{port: 80}]")
	w.putWithPolicies("Ingress a/canary", "check", "ingressClassName: headgate, rules: [{host: x.example, http: {paths: [{path: /, "+
		"pathType: Prefix, backend: {service: {name: next, port: {number: 80}}}}]}}]", "canary: 'true'", "canary-weight: '50'")
	w.expectRoutes("/ breaker:a/fast")
	w.expectProblems("delete it, and Flagger will recreate it; until then the canary gets no requests")
	w.putIngress("a/main", "/", "check")
	w.expectRoutes("/ canary clients:a/check")

	// Drop the canary annotations, so that the two Ingresses compete. The older a/main wins, but fails closed unless it has a check too.
	w.putIngress("a/canary", "/", "check")
	w.expectRoutes("/ clients:a/check")
	w.putIngress("a/main", "/", "fast")
	w.expectRoutes("/ closed")

	// A check on the path of ACME challenges would block the certificate authority, so a problem suggests an exception.
	w.putIngress("a/canary", "/.well-known/acme-challenge/token", "check")
	w.expectProblems("add {path: /.well-known/acme-challenge} to its except")
}

// A default policy puts a rate limit on all Ingresses. That limit does not replace the access control that a competing Ingress asks for.
func TestALimitIsNoSubstituteForAnotherCheck(t *testing.T) {
	const limited = "/ policy_limits:a/limit"
	w := newPolicyWorld(t)
	w.Options.Policies = []edgepolicy.Default{{Policy: snapshot.Key{Namespace: "a", Name: "limit"}}}
	w.Spec("EdgePolicy a/limit", "limits: [{requests: 5, per: second, by: address}]")
	w.Spec("EdgePolicy a/check", officeOnly)
	w.putIngress("a/main", "/", "")
	// The canary a/next restricts access with a snippet. a/main has only the rate limit, so the canary must get no requests.
	w.putIngress("a/next", "/", "", "canary: 'true'", "canary-weight: '50'", "configuration-snippet: 'deny all;'")
	w.expectRoutes(limited)
	w.expectProblems("the canary gets no requests")

	// As an ordinary Ingress, a/next loses the path to a/main. The path must close only while the loser's policy restricts access.
	w.putIngress("a/next", "/", "")
	w.expectRoutes(limited)
	w.putIngress("a/next", "/", "check")
	w.expectRoutes("/ closed")
	w.Spec("EdgePolicy a/check", "limits: [{requests: 9, per: second, by: address}]")
	w.expectRoutes(limited)
}
