package nginxinc

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

const (
	noIssuerMessage = "headgate checks the issuer and the audience of every token, but this policy names neither; " +
		"write an EdgePolicy with authenticate instead"
	noWAFMessage = "App Protect has no equivalent; remove it from the input to serve the route without it"
)

type policyRef struct {
	field           framework.Field
	namespace, name string
}

// The location's policies replace server policies of the same type. A policy's type is the key in its spec, such as rateLimit.
func (l *location) applyPolicies(serverRefs, locationRefs []policyRef) {
	specsByType := l.policySpecsByType(serverRefs)
	maps.Copy(specsByType, l.policySpecsByType(locationRefs))
	for _, policyType := range slices.Sorted(maps.Keys(specsByType)) {
		l.applyPoliciesOfType(policyType, specsByType[policyType])
	}
}

func (l *location) policySpecsByType(refs []policyRef) map[string][]framework.Field {
	specsByType := map[string][]framework.Field{}
	for _, ref := range refs {
		policy := l.Find(kindPolicy, ref.namespace, ref.name)
		if policy == nil {
			l.failClosed(ref.field, "Policy %s/%s is not in the input; add it", ref.namespace, ref.name)
			continue
		}
		policy.Get("spec.ingressClassName").AcceptText() // This key is not a policy type, and needs no conversion.
		for _, policyType := range policy.Get("spec").Keys() {
			specsByType[policyType] = append(specsByType[policyType], policy.Get("spec").Key(policyType))
		}
	}
	return specsByType
}

// Except for accessControl and rateLimit, only the first policy counts. An unknown type stays unread, so the rule fails closed.
func (l *location) applyPoliciesOfType(policyType string, specs []framework.Field) {
	spec := l.dependOn(specs[0])
	name := specs[0].Object().Name
	switch policyType {
	case "accessControl":
		l.convertIPLists(specs)
	case "rateLimit":
		for _, limit := range specs {
			l.dependOn(limit)
			l.convertRateLimit(limit.Object().Name, rateLimit{
				rate: limit.Get("rate"), key: limit.Get("key"), burst: limit.Get("burst"), dryRun: limit.Get("dryRun"),
				status: limit.Get("rejectCode"), condition: limit.Get("condition"),
				scale:   limit.Get("scale"),
				noDelay: limit.Get("noDelay"), delay: limit.Get("delay"), defaultStatus: 503,
				ignored: []framework.Field{limit.Get("zoneSize"), limit.Get("logLevel")},
			})
		}
	case "basicAuth":
		l.convertBasicAuth(spec.Get("secret"), spec.Get("realm"), name)
	case "apiKey":
		l.convertAPIKey(spec)
	case "externalAuth":
		l.convertExternalAuth(spec)
	case "cors":
		l.convertCORS(spec)
	case "hsts":
		var directives []string
		for _, directive := range []string{"includeSubDomains", "preload"} {
			if spec.Get(directive).Bool() {
				directives = append(directives, directive)
			}
		}
		spec.Get("behindProxy").AcceptBool() // It makes no difference, because browsers ignore HSTS over plain HTTP.
		l.setHSTS(spec.Get("maxAge").Int(), directives...)
	case "ingressMTLS":
		l.convertIngressMTLS(spec)
	case "egressMTLS":
		l.convertEgressMTLS(spec)
	case "jwt", "oidc":
		l.failClosed(spec, noIssuerMessage)
	case "waf":
		spec.MarkConverted() // The settings are never needed: a disabled firewall is left out, and an enabled one fails closed.
		if spec.Get("enable").Bool() {
			l.failClosed(spec, noWAFMessage)
		}
	}
}

// If there is any allow list, the deny lists are ignored.
func (l *location) convertIPLists(specs []framework.Field) {
	var allow, deny []string
	for _, spec := range specs {
		l.dependOn(spec)
		allow = append(allow, spec.Get("allow").Texts()...)
		deny = append(deny, spec.Get("deny").Texts()...)
	}
	if allow != nil {
		l.addPolicy(specs[0], specs[0].Object().Name, framework.Map{"clients": framework.Map{"allow": allow}})
	} else if deny != nil {
		l.addPolicy(specs[0], specs[0].Object().Name, framework.Map{"clients": framework.Map{"deny": deny}})
	}
}

func (l *location) addAuthPolicy(field framework.Field, name, method string, spec framework.Map) {
	l.addPolicy(field, name, framework.Map{"authenticate": []framework.Map{{method: spec}}})
}

// resolveSecret returns the Secret that headgate should use in place of the one that secretName names. The NGINX Ingress Controller
// requires its own Secret types, such as nginx.org/ca, which headgate does not read. So the result is usually a new Secret, which the
// migration asks the user to create. entries are the keys to copy into it, such as "ca.crt".
func (l *location) resolveSecret(secretName framework.Field, entries ...string) snapshot.Key {
	secret := snapshot.Key{Namespace: secretName.Object().Namespace, Name: secretName.Text()}
	if secret.Name != "" {
		secret.Name = l.ReadableSecret(secretName, secret, entries...)
	}
	return secret
}

func (l *location) convertBasicAuth(secret, realm framework.Field, policyName string) {
	// Forward the password, because nginx also passes the Authorization header to the backend.
	basic := framework.Map{"secret": l.resolveSecret(secret, "htpasswd").Name, "forwardPassword": true}
	if realm.Text() != "" {
		basic["realm"] = realm.Text()
	}
	l.addAuthPolicy(secret, policyName, "basic", basic)
}

func (l *location) convertAPIKey(spec framework.Field) {
	secret := spec.Get("clientSecret")
	// Each entry of the Secret maps a client's ID to its API key.
	clientIDs, _ := l.SecretKeys(spec.Object().Namespace, secret.Text())
	if clientIDs == nil {
		l.failClosed(spec, "Secret %s must be copied, but it is not in the input or lacks its keys; add it, or read the cluster", secret.Text())
		return
	}
	var methods []framework.Map
	for _, header := range spec.Get("suppliedIn.header").Texts() {
		methods = append(methods, framework.Map{"apiKey": framework.Map{"secret": l.resolveSecret(secret, clientIDs...).Name, "from": header}})
	}
	if methods == nil {
		l.failClosed(spec, "headgate reads API keys from headers only; add one to suppliedIn")
		return
	}
	if query := spec.Get("suppliedIn.query"); query.Exists() {
		query.Differs("a key in the query is not read, so such requests get 401")
	}
	l.addPolicy(spec, spec.Object().Name, framework.Map{"authenticate": methods})
}

// authSnippets and the TLS settings deliberately stay unread, so that a policy with those fields fails closed.
func (l *location) convertExternalAuth(spec framework.Field) {
	namespace, service := parseReference(spec.Object().Namespace, spec.Get("authServiceName").Text())
	ports := spec.Get("authServicePorts").Items()
	if authService := l.Find("Service", namespace, service); ports == nil && authService != nil {
		for _, port := range authService.Get("spec.ports").Items() {
			ports = append(ports, port.Get("port"))
		}
	}
	if spec.Get("sslEnabled").Bool() || ports == nil {
		l.failClosed(spec,
			"the authentication server uses TLS, or its port is unknown; set authServicePorts, or write an EdgePolicy with authenticate.external")
		return
	}
	spec.Get("authServicePorts").MarkConverted() // The controller uses only the first port, too.
	spec.Get("sslVerify").AcceptBool()           // it has no effect without TLS
	external := framework.Map{"url": fmt.Sprintf("http://%s.%s.svc:%d%s", service, namespace, ports[0].Int(), spec.Get("authURI").Text())}
	if signIn := spec.Get("authSigninURI"); signIn.Exists() {
		signIn.Differs("clients that are not signed in get 401; add a route for %s to the server, and write its URL into external.signIn",
			cmp.Or(spec.Get("authSigninRedirectBasePath").Text(), "/oauth2"))
	}
	l.addAuthPolicy(spec, spec.Object().Name, "external", external)
}

func (l *location) convertCORS(spec framework.Field) {
	cors := &gatewayv1.HTTPCORSFilter{
		AllowOrigins:  framework.As[gatewayv1.CORSOrigin](spec.Get("allowOrigin").Texts()),
		AllowMethods:  framework.As[gatewayv1.HTTPMethodWithWildcard](spec.Get("allowMethods").Texts()),
		AllowHeaders:  framework.As[gatewayv1.HTTPHeaderName](spec.Get("allowHeaders").Texts()),
		ExposeHeaders: framework.As[gatewayv1.HTTPHeaderName](spec.Get("exposeHeaders").Texts()),
		MaxAge:        int32(spec.Get("maxAge").Int()),
	}
	if spec.Get("allowCredentials").Bool() {
		cors.AllowCredentials = new(true)
	}
	l.Filters = append(l.Filters, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterCORS, CORS: cors})
}

// crlFileName deliberately stays unread, so that a policy with a revocation list fails closed.
func (l *location) convertIngressMTLS(spec framework.Field) {
	mode := spec.Get("verifyClient").Text()
	secret := snapshot.Key{Namespace: spec.Object().Namespace, Name: spec.Get("clientCertSecret").Text()}
	if data, _ := l.SecretData(secret.Namespace, secret.Name); data["ca.crl"] != "" { // a revocation list in the Secret itself
		spec.FailClosed("its Secret has a revocation list, which a Gateway cannot check; serve the host from an Ingress with auth-tls-secret")
	}
	if depth := spec.Get("verifyDepth"); depth.Exists() {
		depth.Differs("verifyDepth is left out; headgate accepts certificate chains of any length")
	}
	if mode == "off" {
		return
	}
	l.clientCA = l.resolveSecret(spec.Get("clientCertSecret"), "ca.crt")
	l.clientCertPolicy = spec
	l.clientCertMode = gatewayv1.AllowValidOnly
	if mode == "optional" || mode == "optional_no_ca" {
		l.clientCertMode = gatewayv1.AllowInsecureFallback
	}
}

func (l *location) convertEgressMTLS(spec framework.Field) {
	if certificate := spec.Get("tlsSecret"); certificate.Text() != "" {
		certificate.Differs(
			"headgate presents no client certificate to the pods; set one in spec.tls.backend of the Gateway, where it applies to all backends")
	}
	ca := spec.Get("trustedCertSecret")
	sslName := spec.Get("sslName").Text()
	for _, key := range []string{"verifyDepth", "protocols", "ciphers"} {
		if field := spec.Get(key); field.Exists() {
			field.Differs("this setting is left out; headgate uses its own TLS settings for connections to pods")
		}
	}
	spec.Get("sessionReuse").AcceptBool() // It changes only the cost of a handshake.
	if sendsName := spec.Get("serverName"); sendsName.Bool() && !spec.Get("verifyServer").Bool() {
		sendsName.Differs("headgate sends a server name (SNI) only to pods whose certificate it verifies; set verifyServer")
	}
	ca.AcceptText() // The CA is not read below if the server is not verified.
	if !spec.Get("verifyServer").Bool() {
		return
	}
	for _, backend := range l.BackendRefs {
		namespace := l.namespaceOf(backend)
		service := string(backend.Name)
		certificateName := cmp.Or(sslName, service+"."+namespace+".svc")
		l.VerifyBackend(spec, snapshot.Key{Namespace: namespace, Name: service}, int(*backend.Port), l.resolveSecret(ca, "ca.crt"),
			certificateName)
	}
}

// rateLimit holds the input fields of a rate limit, which have different names in annotations and in Policies. ignored lists the fields
// that have no effect on the conversion.
type rateLimit struct {
	rate, key, burst, dryRun, status, condition, scale framework.Field
	noDelay, delay                                     framework.Field
	ignored                                            []framework.Field
	defaultStatus                                      int
}

var (
	// ratePattern captures the number and the unit in a rate such as "10r/s" or "600r/m".
	ratePattern = lazyregexp.New(`^(\d{1,9})r/([sm])$`)
	// clientIPKeyPattern matches the keys that count requests by client IP: $remote_addr, $binary_remote_addr, or no key.
	clientIPKeyPattern = lazyregexp.New(`^(\$\{?(binary_)?remote_addr\}?)?$`)
)

func (l *location) convertRateLimit(policyName string, limit rateLimit) {
	if !limit.rate.Exists() {
		return
	}
	for _, field := range limit.ignored {
		field.AcceptText() // They set only the size of nginx's table, and the level of its log lines.
	}
	parts := ratePattern.FindStringSubmatch(strings.ToLower(limit.rate.Text()))
	burst := limit.burst.Int()
	status := cmp.Or(limit.status.Int(), limit.defaultStatus)
	undelayed, delaysNothing := limit.delay.Int(), limit.noDelay.Bool()
	key := limit.key.Text()
	switch {
	case limit.dryRun.Bool():
		limit.dryRun.Note("this rate limit is a dry run that rejects nothing, so it is left out")
		return
	case parts == nil:
		limit.rate.Differs("it is not a rate; write one such as 10r/s or 600r/m")
		return
	case limit.condition.Exists():
		limit.condition.Differs("a rate limit with a condition is left out; use limits with claims in an EdgePolicy instead")
		return
	}
	if !clientIPKeyPattern.MatchString(key) {
		limit.key.Differs("in headgate, the limit applies to each client IP instead")
	}
	number, unit := parts[1], parts[2]
	requests, _ := strconv.Atoi(number) // The pattern allows at most nine digits, so this cannot fail.
	if burst > requests {
		limit.burst.Differs("a client may send a burst of %d requests, which is the whole quota of one period", requests)
	}
	if burst > undelayed && !delaysNothing {
		limit.burst.Differs("headgate does not delay a burst: it forwards requests at once, and rejects those over the limit")
	}
	if status != 429 {
		limit.status.Differs("requests over the limit get 429")
	}
	period := "second"
	if unit == "m" {
		period = "minute"
	}
	entry := framework.Map{"requests": requests, "per": period}
	// With scale, the rate applies to all of the controller's pods together. The scope "group" does the same for headgate's hosts.
	if limit.scale.Bool() {
		entry["scope"] = "group"
	}
	l.Policies = append(l.Policies, l.Policy(limit.rate, policyName, framework.Map{"limits": []framework.Map{entry}}))
}
