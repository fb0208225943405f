// Package envoygateway converts the policies, filters and backends of Envoy Gateway for `headgate migrate`. Its Gateways and routes
// are already Gateway API objects, so migrate/framework only copies them.
package envoygateway

import (
	"cmp"
	"slices"
	"strings"

	"headgate/migrate/framework"
	"headgate/migrate/report"
)

// Product tells the migration framework how to recognize and convert Envoy Gateway.
func Product() framework.Product {
	kind := func(name, resource, tuningFields string) framework.Kind {
		return framework.Kind{Group: "gateway.envoyproxy.io", Kind: name, Resource: resource, Harmless: strings.Fields(tuningFields)}
	}
	return framework.Product{
		Name: "Envoy Gateway", Command: "envoy-gateway", Controllers: []string{"gateway.envoyproxy.io/"},
		ClassNameHints: []string{"eg", "envoy"}, Convert: convert,
		Kinds: []framework.Kind{
			kind("EnvoyProxy", "envoyproxies", "spec.backendTLS spec.ipFamily spec.extraArgs"),
			kind("BackendTrafficPolicy", "backendtrafficpolicies", "spec"),
			kind("ClientTrafficPolicy", "clienttrafficpolicies", `spec.timeout spec.connection spec.http1
			    spec.healthCheck spec.tls.ciphers spec.tls.ecdhCurves spec.tls.session
				spec.headers.enableEnvoyHeaders spec.headers.disableRateLimitHeaders spec.headers.requestID
				    spec.headers.preserveXRequestID spec.headers.lateResponseHeaders.addIfAbsent`),
			kind("SecurityPolicy", "securitypolicies", `spec.cors spec.oidc.forwardIDToken spec.oidc.cookieNames spec.oidc.denyRedirect
				spec.oidc.defaultTokenTTL spec.oidc.defaultRefreshTokenTTL spec.oidc.refreshToken
				    spec.oidc.disableTokenEncryption spec.extAuth.timeout`),
			kind("HTTPRouteFilter", "httproutefilters", ""), kind("Backend", "backends", "spec.appProtocols"),
			kind("EnvoyExtensionPolicy", "envoyextensionpolicies", ""), kind("EnvoyPatchPolicy", "envoypatchpolicies", ""),
		},
		FeatureTable: []framework.Row{
			{
				From: "Gateway, routes", To: "copies of headgate's class",
				Note: "a policy's reference to another namespace fails closed unless the input has its ReferenceGrant",
			},
			{
				From: "EnvoyProxy `envoyService`, also merged or as the default", To: "`addresses`, annotations of external-dns, `clients`",
				Note: "pods, logs and telemetry are left out. One that is not in the input, or whose merge is uncertain, fails closed",
			},
			{
				From: "EnvoyProxy `preserveRouteOrder`", To: "further matches that keep the order of a route's rules",
				Note: "routes that share a host fail closed if one has checks that the other lacks. `bootstrap` and unknown fields fail closed",
			},
			{From: "BackendTrafficPolicy `timeout`, `retry`, `compression`, `requestBuffer`", To: "`timeouts`, `retry`, `compress`, `proxy`"},
			{
				From: "BackendTrafficPolicy `loadBalancer`, `healthCheck.active`", To: "annotations of the Service, `sessionPersistence`",
				Note: "hashes of addresses and headers are only reported",
			},
			{
				From: "BackendTrafficPolicy `rateLimit`", To: "`limits`",
				Note: "each address is counted separately; other selectors are only reported. A limit of 0 fails closed",
			},
			{From: "BackendTrafficPolicy `faultInjection`", To: "listed", Note: "an `abort` of all requests fails closed"},
			{From: "BackendTrafficPolicy `responseOverride`", To: "`pages`", Note: "HTML and JSON; redirects and new statuses are only reported"},
			{From: "ClientTrafficPolicy `timeout`, `tls.minVersion`; `lateResponseHeaders`", To: "headgate.yaml; a filter"},
			{
				From: "ClientTrafficPolicy `trustedCIDRs`, `numTrustedHops: 1`", To: "`trustedProxies`",
				Note: "one hop becomes the private networks. Rules on addresses fail closed unless their Gateway has the `trustedCIDRs` that " +
					"headgate.yaml gets",
			},
			{
				From: "ClientTrafficPolicy `disableMergeSlashes`, `requestID: PreserveOrGenerate`, `X-Real-IP` with the client's address, " +
					"also in a filter", To: "nothing",
				Note: "headgate does this anyway. `xForwardedClientCert` fails closed beside client certificates, or with `AlwaysForwardOnly`",
			},
			{
				From: "ClientTrafficPolicy `proxyProtocol`", To: "listed",
				Note: "`listeners.proxyProtocol` is never optional, and does not apply to a Gateway's own address",
			},
			{From: "ClientTrafficPolicy `clientValidation`", To: "`tls.frontend` of the Gateway", Note: "a Gateway's second policy fails closed"},
			{
				From: "SecurityPolicy `basicAuth`, `apiKeyAuth`, `oidc`, `jwt`", To: "`authenticate`, `forward`",
				Note: "the policy of a route replaces that of its Gateway. `jwt` fails closed without an issuer, " +
					"or beside `oidc` unless it reads the ID token",
			},
			{
				From: "SecurityPolicy `extAuth`, `cors`", To: "ExternalAuth, CORS",
				Note: "`extAuth` makes a GRPCRoute fail closed. `recomputeRoute` fails closed if a route matches a header that the server may set",
			},
			{
				From: "SecurityPolicy `authorization`", To: "`clients`, `allow`",
				Note: "rules on headers or paths, several scopes, and denials by anything but addresses fail closed",
			},
			{From: "HTTPRouteFilter `directResponse`", To: "`respond`", Note: "other filters fail closed"},
			{From: "Backend with one endpoint", To: "a Service, a BackendTLSPolicy"},
			{From: "EnvoyExtensionPolicy, EnvoyPatchPolicy", To: "closed", Note: "a patch that only tunes a compressor is left out"},
		},
	}
}

type conversion struct {
	*framework.Conversion
	// trustedProxyCIDRs is the value of trustedProxies in headgate.yaml.
	trustedProxyCIDRs []string
	appliedPolicies   map[*framework.Object]bool
	// installations has one entry for each Gateway, because Envoy Gateway runs separate proxies for each. An entry records which access
	// checks apply to all their routes.
	installations map[*framework.Gateway]*framework.Installation
	// configurations are those of Envoy Gateway itself that have a default EnvoyProxy.
	configurations []framework.Field
}

func convert(base *framework.Conversion) {
	c := conversion{
		Conversion: base, appliedPolicies: map[*framework.Object]bool{}, installations: map[*framework.Gateway]*framework.Installation{},
		configurations: readConfigurations(base),
	}
	c.trustedProxyCIDRs = c.chooseTrustedProxies()
	for _, o := range c.Objects("EnvoyProxy") {
		skipDeploymentFields(o.Key("spec"))
	}
	clientPolicies := c.attachPolicies("ClientTrafficPolicy") // this call also converts their Gateway-wide settings
	// The next two kinds may restrict access, but cannot be converted. attachPolicies makes each target depend on its policies, and no code
	// reads the fields of these policies. So their targets fail closed.
	c.attachPolicies("EnvoyExtensionPolicy")
	c.attachPolicies("EnvoyPatchPolicy")
	for _, o := range c.Objects("EnvoyPatchPolicy") {
		acceptCompressorPatches(o.Key("spec")) // the exception: a patch that only tunes a compressor is harmless
	}
	for _, g := range c.Gateways() {
		c.installations[g] = c.AddInstallation(&framework.Installation{From: g.Source.Field, Gateways: []*framework.Gateway{g}})
		c.convertEnvoyService(g)
	}
	trafficPolicies := c.attachPolicies("BackendTrafficPolicy")
	securityPolicies := c.attachPolicies("SecurityPolicy")
	for _, r := range c.Routes() {
		for _, rule := range r.Rules {
			c.convertRouteFilters(r, rule)
			for i := range rule.BackendRefs {
				c.convertBackendRef(r, rule, &rule.BackendRefs[i].BackendObjectReference)
			}
			if specs := effectivePolicies(trafficPolicies[rule]); len(specs) > 0 {
				c.convertBackendTraffic(specs, r, rule)
			}
			c.applySecurityPolicies(securityPolicies[rule], r, rule)
			if len(clientPolicies[rule]) > 0 && r.IsHTTP() {
				mostSpecific := clientPolicies[rule][0].spec
				convertLateHeaders(mostSpecific.Get("headers.lateResponseHeaders"), rule)
			}
			dropRedundantRealIPHeader(rule)
			reportHeaderVariables(r, rule)
			c.reportProxyBackendTLS(r, rule)
		}
	}
	c.addGatewayWideChecks()
	c.convertPreserveRouteOrder()
	for _, kind := range []string{"BackendTrafficPolicy", "SecurityPolicy"} {
		for _, o := range c.Objects(kind) {
			if !c.appliedPolicies[o] && len(c.Targets(o)) > 0 {
				o.Key("spec").Note("this policy applies to no route of the input, because each route has a more specific policy")
			}
		}
	}
}

// attachment is a policy that covers a rule. distance says how far from the rule the policy's target is. The nearest policy wins.
type attachment struct {
	spec     framework.Field
	distance int
}

// The distances, from most to least specific.
const (
	onRule = iota
	onRoute
	onListener
	onGateway
	// onMissingSection is for a policy that targets a rule by its name (sectionName), although the route has no such rule. This distance
	// ranks last, so that the policy never replaces another one.
	onMissingSection
)

// attachPolicies returns, for each rule, the policies of a kind that cover it. The most specific policy comes first, and among equally
// specific ones the oldest.
//
// It also makes each target depend on its policies, and converts the Gateway-wide settings of each ClientTrafficPolicy.
func (c conversion) attachPolicies(kind string) map[*framework.Rule][]attachment {
	byRule := map[*framework.Rule][]attachment{}
	for _, o := range c.Objects(kind) {
		targets := c.Targets(o)
		if len(targets) == 0 {
			o.Key("spec").Differs("the input has none of its targets, so it is not converted")
		}
		for _, t := range targets {
			if t.Gateway == nil {
				t.Route.From = append(t.Route.From, o.Field)
			} else {
				t.Gateway.From = append(t.Gateway.From, o.Field)
				if kind == "ClientTrafficPolicy" {
					c.convertClientTraffic(o.Key("spec"), t)
				}
			}
			c.attachToCoveredRules(byRule, o, t)
		}
	}
	for _, list := range byRule {
		slices.SortStableFunc(list, func(a, b attachment) int {
			byAge := a.spec.Object().Created.Compare(b.spec.Object().Created)
			return cmp.Or(cmp.Compare(a.distance, b.distance), byAge)
		})
	}
	return byRule
}

func (c conversion) attachToCoveredRules(byRule map[*framework.Rule][]attachment, policy *framework.Object, t framework.Target) {
	routes := []*framework.Route{t.Route}
	if t.Route == nil {
		routes = c.Routes()
	}
	for _, r := range routes {
		rules, distance := coveredRules(policy, t, r)
		for _, rule := range rules {
			if !slices.ContainsFunc(byRule[rule], func(a attachment) bool { return a.spec.Object() == policy }) {
				byRule[rule] = append(byRule[rule], attachment{spec: policy.Key("spec"), distance: distance})
			}
		}
	}
}

const widerScopeMessage = "in headgate, this policy applies to all of %s, not only to the section %s"

func coveredRules(policy *framework.Object, target framework.Target, r *framework.Route) (rules []*framework.Rule, distance int) {
	if target.Route == nil {
		return rulesCoveredThroughGateway(policy, target, r)
	}
	for _, rule := range r.Rules {
		if rule.Name != nil && string(*rule.Name) == target.Section {
			rules = append(rules, rule)
		}
	}
	if len(rules) > 0 {
		return rules, onRule
	}
	if target.Section != "" { // No rule has that name. The policy may restrict access, so apply it to all rules.
		policy.Get("spec.targetRefs").Differs(widerScopeMessage, r.Source, target.Section)
		return r.Rules, onMissingSection
	}
	return r.Rules, onRoute
}

func rulesCoveredThroughGateway(
	policy *framework.Object, target framework.Target, r *framework.Route,
) (rules []*framework.Rule, distance int) {
	for i, g := range r.Gateways {
		if g != target.Gateway {
			continue
		}
		if target.Section == "" {
			return r.Rules, onGateway
		}
		routeListener := r.Parents[i].SectionName
		if routeListener != nil && string(*routeListener) != target.Section {
			continue
		}
		// In Envoy Gateway, this policy applies on one listener only. The migration attaches it to the route's rules, so it will apply on all
		// listeners of the route. Report that difference, except for a ClientTrafficPolicy, which does not become a policy of the rules.
		mayUseOtherListeners := routeListener == nil || len(r.Parents) > 1
		if policy.Kind != "ClientTrafficPolicy" && mayUseOtherListeners {
			policy.Get("spec.targetRefs").Differs(widerScopeMessage, "its routes", target.Section)
		}
		return r.Rules, onListener
	}
	return nil, 0
}

// policyStack holds the specs of the policies that apply to a rule, the most specific first.
type policyStack []framework.Field

// As in Envoy Gateway, only the most specific policy normally applies. But if it has a mergeType, it is merged with the next policy on a
// listener or Gateway.
func effectivePolicies(attachments []attachment) (specs policyStack) {
	for i, a := range attachments {
		// A policy can only be merged with one on a listener or Gateway.
		isOnRuleOrRoute := a.distance < onListener
		if i > 0 && isOnRuleOrRoute {
			continue
		}
		specs = append(specs, a.spec)
		if a.spec.Key("mergeType").Text() == "" {
			break
		}
	}
	return specs
}

func (s policyStack) get(path string) framework.Field {
	for _, spec := range s {
		if field := spec.Get(path); field.Exists() {
			return field
		}
	}
	return s[0].Get(path)
}

// checkGrant returns the namespace that a reference points to. If the reference needs a ReferenceGrant and has none, checkGrant makes the
// affected routes fail closed, and ok is false.
func (c conversion) checkGrant(ref framework.Field, kind string) (namespace string, ok bool) {
	from := ref.Object()
	name := ref.Key("name").Text()
	// The caller knows the kind, and each kind has one group.
	ref.Key("group").MarkConverted()
	ref.Key("kind").MarkConverted()
	namespace = cmp.Or(ref.Key("namespace").Text(), from.Namespace)
	ok = c.Granted(from, kind, namespace, name)
	if !ok {
		ref.FailClosed("no ReferenceGrant in the input allows a %s in namespace %s to refer to %s %s/%s; add one",
			from.Kind, from.Namespace, kind, namespace, name)
	}
	return namespace, ok
}

func (c conversion) secretKey(ref framework.Field, key string) []framework.Value {
	if namespace, ok := c.checkGrant(ref, "Secret"); ok {
		return []framework.Value{{Namespace: namespace, Secret: ref.Key("name").Text(), Key: key}}
	}
	return nil
}

func withoutEmpty(m framework.Map) framework.Map {
	for name, value := range m {
		list, isList := value.([]string)
		isEmptyList := isList && len(list) == 0
		if value == "" || isEmptyList {
			delete(m, name)
		}
	}
	return m
}

func acceptIfValue(f framework.Field, values ...any) {
	// Compare as JSON (report.CompactJSON), so that the Go types do not matter.
	if slices.ContainsFunc(values, func(value any) bool { return report.CompactJSON(value) == report.CompactJSON(f.Peek()) }) {
		f.MarkConverted()
	}
}

func skipTuningFields(spec framework.Field, paths string) {
	for path := range strings.FieldsSeq(paths) {
		if f := spec.Get(path); f.Exists() {
			f.Note("this setting only tunes Envoy's connections, and is left out")
		}
	}
}
