package nginxinc

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
)

const (
	noIssuer = "headgate checks the issuer and the audience of every token, and they are not named here; write an EdgePolicy with authenticate"
	noWAF    = "App Protect has no equivalent; remove it from the input to serve the route without it"
)

// policyRef names a Policy in a field.
type policyRef struct {
	field           framework.Field
	namespace, name string
}

// applyPolicies gives a location its own policies, and those of its server unless it has one of the same type.
func (l *location) applyPolicies(ofServer, own []policyRef) {
	byType := map[string][]framework.Field{}
	var types []string
	for _, refs := range [][]policyRef{ofServer, own} {
		var replaced []string
		for _, ref := range refs {
			policy := l.Find(kindPolicy, ref.namespace, ref.name)
			if policy == nil {
				l.close(ref.field, "Policy %s/%s is not in the input; add it", ref.namespace, ref.name)
				continue
			}
			policy.Get("spec.ingressClassName").AcceptText()
			for _, key := range policy.Get("spec").Keys() {
				if !slices.Contains(replaced, key) {
					replaced = append(replaced, key)
					byType[key] = nil
				}
				types, byType[key] = append(types, key), append(byType[key], policy.Get("spec").Key(key))
			}
		}
	}
	slices.Sort(types)
	for _, key := range slices.Compact(types) {
		l.applyType(key, byType[key])
	}
}

// applyType leaves an unknown type unread, which closes. Of most types, only the first policy counts.
func (l *location) applyType(key string, specs []framework.Field) {
	spec := l.from(specs[0])
	name := specs[0].Object().Name
	switch key {
	case "accessControl":
		l.controlAccess(specs)
	case "rateLimit":
		for _, s := range specs {
			l.limitRate(s.Object().Name, rateLimit{
				rate: l.from(s).Get("rate"), key: s.Get("key"), burst: s.Get("burst"), dryRun: s.Get("dryRun"), status: s.Get("rejectCode"), condition: s.Get("condition"),
				scale: s.Get("scale"), harmless: []framework.Field{s.Get("zoneSize"), s.Get("logLevel"), s.Get("noDelay"), s.Get("delay")},
			})
		}
	case "basicAuth":
		l.askPassword(spec.Get("secret"), spec.Get("realm"), name)
	case "apiKey":
		l.askKey(spec)
	case "externalAuth":
		l.askServer(spec)
	case "cors":
		l.allowOrigins(spec)
	case "hsts":
		var directives []string
		for _, directive := range []string{"includeSubDomains", "preload"} {
			if spec.Get(directive).Bool() {
				directives = append(directives, directive)
			}
		}
		spec.Get("behindProxy").AcceptBool() // browsers heed it only over https
		l.setHSTS(spec.Get("maxAge").Int(), directives...)
	case "ingressMTLS":
		l.verifyClients(spec)
	case "egressMTLS":
		l.verifyBackends(spec)
	case "jwt", "oidc":
		l.close(spec, noIssuer)
	case "waf":
		if spec.Use(); spec.Get("enable").Bool() {
			l.close(spec, noWAF)
		}
	}
}

// controlAccess joins the lists. Any list of allowed clients overrides those of denied ones.
func (l *location) controlAccess(specs []framework.Field) {
	var allow, deny []string
	for _, spec := range specs {
		allow, deny = append(allow, l.from(spec).Get("allow").Texts()...), append(deny, spec.Get("deny").Texts()...)
	}
	if allow != nil {
		l.check(specs[0], specs[0].Object().Name, framework.Map{"clients": framework.Map{"allow": allow}})
	} else if deny != nil {
		l.check(specs[0], specs[0].Object().Name, framework.Map{"clients": framework.Map{"deny": deny}})
	}
}

func (l *location) authenticate(field framework.Field, name, method string, spec framework.Map) {
	l.check(field, name, framework.Map{"authenticate": []framework.Map{{method: spec}}})
}

// secret reads the name of a Secret. The controller demands types of its own, such as nginx.org/ca, so the result is mostly a copy.
func (l *location) secret(name framework.Field, keys ...string) snapshot.Key {
	key := snapshot.Key{Namespace: name.Object().Namespace, Name: name.Text()}
	if key.Name != "" {
		key.Name = l.ReadableSecret(name, key, keys...)
	}
	return key
}

func (l *location) askPassword(secret, realm framework.Field, name string) {
	basic := framework.Map{"secret": l.secret(secret, "htpasswd").Name, "forwardPassword": true} // nginx leaves the header in the request
	if realm.Text() != "" {
		basic["realm"] = realm.Text()
	}
	l.authenticate(secret, name, "basic", basic)
}

func (l *location) askKey(spec framework.Field) {
	secret := spec.Get("clientSecret")
	clients, _ := l.SecretKeys(spec.Object().Namespace, secret.Text())
	if clients == nil {
		l.close(spec, "Secret %s must be copied, and the input lacks it or its keys; add it, or read the cluster", secret.Text())
		return
	}
	var methods []framework.Map
	for _, header := range spec.Get("suppliedIn.header").Texts() {
		methods = append(methods, framework.Map{"apiKey": framework.Map{"secret": l.secret(secret, clients...).Name, "from": header}})
	}
	if methods == nil {
		l.close(spec, "headgate reads API keys from headers only; add one to suppliedIn")
		return
	}
	if query := spec.Get("suppliedIn.query"); query.Exists() {
		query.Differs("a key in the query is not read, so such requests get 401")
	}
	l.check(spec, spec.Object().Name, framework.Map{"authenticate": methods})
}

// askServer leaves authSnippets and the fields for TLS unread, which closes.
func (l *location) askServer(spec framework.Field) {
	namespace, service := reference(spec.Object().Namespace, spec.Get("authServiceName").Text())
	ports := spec.Get("authServicePorts").Items()
	if known := l.Find("Service", namespace, service); ports == nil && known != nil {
		for _, port := range known.Get("spec.ports").Items() {
			ports = append(ports, port.Get("port"))
		}
	}
	if spec.Get("sslEnabled").Bool() || ports == nil {
		l.close(spec, "the server speaks TLS, or its port is unknown; write authServicePorts, or an EdgePolicy with authenticate.external")
		return
	}
	spec.Get("authServicePorts").Use()
	spec.Get("sslVerify").AcceptBool() // it has no effect without TLS
	external := framework.Map{"url": fmt.Sprintf("http://%s.%s.svc:%d%s", service, namespace, ports[0].Int(), spec.Get("authURI").Text())}
	if signIn := spec.Get("authSigninURI"); signIn.Exists() {
		signIn.Differs("clients that are not signed in get 401; add a route for %s to the server, and write its URL into external.signIn",
			cmp.Or(spec.Get("authSigninRedirectBasePath").Text(), "/oauth2"))
	}
	l.authenticate(spec, spec.Object().Name, "external", external)
}

func (l *location) allowOrigins(spec framework.Field) {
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

// verifyClients leaves crlFileName unread, which closes.
func (l *location) verifyClients(spec framework.Field) {
	mode := spec.Get("verifyClient").Text()
	secret := snapshot.Key{Namespace: spec.Object().Namespace, Name: spec.Get("clientCertSecret").Text()}
	if data, _ := l.SecretData(secret.Namespace, secret.Name); data["ca.crl"] != "" {
		spec.Close("its Secret has a revocation list, and a Gateway checks none; serve the host from an Ingress with auth-tls-secret")
	}
	if depth := spec.Get("verifyDepth"); depth.Exists() {
		depth.Note("chains of any length are accepted")
	}
	switch mode {
	case "off":
	case "optional", "optional_no_ca":
		l.verifies, l.authority, l.mode = spec, l.secret(spec.Get("clientCertSecret"), "ca.crt"), gatewayv1.AllowInsecureFallback
	default:
		l.verifies, l.authority, l.mode = spec, l.secret(spec.Get("clientCertSecret"), "ca.crt"), gatewayv1.AllowValidOnly
	}
}

func (l *location) verifyBackends(spec framework.Field) {
	if certificate := spec.Get("tlsSecret"); certificate.Text() != "" {
		certificate.Differs("backends get no client certificate; write it into spec.tls.backend of the Gateway, which then shows it to all its backends")
	}
	ca := spec.Get("trustedCertSecret")
	name := spec.Get("sslName").Text()
	for _, key := range []string{"verifyDepth", "protocols", "sessionReuse", "ciphers", "serverName"} {
		if field := spec.Get(key); field.Exists() {
			field.Note("headgate's own settings for TLS to backends apply")
		}
	}
	ca.AcceptText()
	if !spec.Get("verifyServer").Bool() {
		return
	}
	for _, backend := range l.BackendRefs {
		namespace := l.namespaceOf(backend)
		service := string(backend.Name)
		l.VerifyBackend(spec, snapshot.Key{Namespace: namespace, Name: service}, int(*backend.Port), l.secret(ca, "ca.crt"), cmp.Or(name, service+"."+namespace+".svc"))
	}
}

// rateLimit has the fields of a limit, which annotations and policies name differently.
type rateLimit struct {
	rate, key, burst, dryRun, status, condition, scale framework.Field
	harmless                                           []framework.Field
}

var (
	rateForm  = regexp.MustCompile(`^(\d{1,9})r/([sm])$`)
	byAddress = regexp.MustCompile(`^(\$\{?(binary_)?remote_addr\}?)?$`)
)

func (l *location) limitRate(name string, limit rateLimit) {
	if !limit.rate.Exists() {
		return
	}
	for _, field := range limit.harmless {
		field.AcceptText() // no request waits, and there are no zones
	}
	parts := rateForm.FindStringSubmatch(strings.ToLower(limit.rate.Text()))
	burst := limit.burst.Int()
	status := limit.status.Int()
	key := limit.key.Text()
	switch {
	case limit.dryRun.Bool():
		limit.dryRun.Note("the limit refuses nothing, and is left out")
		return
	case parts == nil:
		limit.rate.Differs("it is not a rate; write one such as 10r/s or 600r/m")
		return
	case limit.condition.Exists():
		limit.condition.Differs("a limit with a condition is left out; write limits with claims in an EdgePolicy")
		return
	case !byAddress.MatchString(key):
		limit.key.Differs("the limit counts for each client address instead")
	}
	requests, _ := strconv.Atoi(parts[1]) // nine digits fit
	if burst > requests {
		limit.burst.Differs("a client may send %d requests at once, as many as in one period", requests)
	}
	if status != 0 && status != 429 {
		limit.status.Differs("requests over the limit get 429")
	}
	entry := framework.Map{"requests": requests, "per": map[string]string{"s": "second", "m": "minute"}[parts[2]]}
	if limit.scale.Bool() { // the controller divides the rate among its pods
		entry["scope"] = "group"
	}
	l.Policies = append(l.Policies, l.Policy(limit.rate, name, framework.Map{"limits": []framework.Map{entry}}))
}
