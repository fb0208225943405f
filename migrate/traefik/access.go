package traefik

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

// reliesOnUntrustedProxy reports whether an ipStrategy expects a proxy in front of Traefik that is missing from trustedProxies. That list
// has the proxies that Traefik's entry points (listening ports) trust, and headgate will trust only those.
//
// An ipStrategy picks the client IP from X-Forwarded-For. With a depth, it takes the address at that position from the right: for "1.2.3.4,
// 10.0.0.5", depth 2 gives 1.2.3.4. Without a depth, it takes the last address that is not in excludedIPs, so excludedIPs lists the
// proxies.
func reliesOnUntrustedProxy(depth int, excludedIPs, trustedProxies []string) bool {
	if depth > 1 { // The middleware expects several proxies, but does not name them. So trustedProxies may lack some of them.
		return true
	}
	if depth == 1 { // There is a single proxy. If any address is trusted, assume that it is that proxy's.
		return len(trustedProxies) == 0
	}
	return slices.ContainsFunc(excludedIPs, func(network string) bool { return !slices.Contains(trustedProxies, network) })
}

func (in *installation) trustedProxies() (networks []string) {
	for _, e := range in.entryPoints {
		networks = append(networks, toCIDRs(e.option("forwardedheaders.trustedips").list())...)
	}
	return networks
}

func (t *translation) convertIPAllowList(s scope, config framework.Field) framework.Map {
	strategy := config.Get("ipStrategy")
	depth := strategy.Get("depth").Int()
	excluded := toCIDRs(strategy.Get("excludedIPs").Texts())
	hasStrategy := depth > 0 || len(excluded) > 0
	switch {
	case reliesOnUntrustedProxy(depth, excluded, s.trustedProxies()):
		// headgate would mistake the unknown proxy for the client. If the allow-list is 10.0.0.0/8 and the proxy is 10.0.0.5, everyone would get
		// in.
		strategy.FailClosed("headgate would mistake an unlisted proxy for the client; " +
			"list all proxies in forwardedHeaders.trustedIPs of the entry point, set depth: 1, and convert again")
	case !hasStrategy:
		// Without a strategy, Traefik checks the address of the connection, and with one it checks X-Forwarded-For. headgate cannot do
		// both, because all its checks use the same client IP.
		t.connectionIPChecks = append(t.connectionIPChecks, config)
	default:
		t.checksForwardedIP = true
	}
	if status := config.Get("rejectStatusCode"); status.Int() != 0 && status.Int() != 403 {
		status.Differs("other clients get 403")
	}
	ranges := config.Get("sourceRange").Texts()
	if len(ranges) == 0 {
		config.FailClosed("Traefik does not serve a route whose allowlist has no sourceRange")
		return nil
	}
	return framework.Map{"clients": framework.Map{"allow": toCIDRs(ranges)}}
}

func (t *translation) convertBasicAuth(result *step, middleware middlewareDefinition, config framework.Field) framework.Map {
	secretName := config.Get("secret").Text()
	var htpasswdLines []framework.Value // The lines contain passwords.
	if data, _ := t.SecretData(middleware.namespace, secretName); data["username"] != "" && data["password"] != "" {
		htpasswdLines = append(htpasswdLines, framework.Value{Hidden: data["username"] + ":{PLAIN}" + data["password"]})
	}
	for _, user := range config.Get("users").Texts() {
		htpasswdLines = append(htpasswdLines, framework.Value{Hidden: user})
	}
	if htpasswdLines != nil {
		secretName = t.RequestSecret(config, middleware.namespace, strings.ToLower(normalizeName(middleware.name))+"-users",
			map[string][]framework.Value{"auth": htpasswdLines})
	}
	if secretName == "" {
		config.FailClosed("it names no Secret")
		return nil
	}
	basic := framework.Map{"secret": secretName, "realm": cmp.Or(config.Get("realm").Text(), "traefik")}
	if !config.Get("removeHeader").Bool() {
		basic["forwardPassword"] = true
	}
	spec := framework.Map{"authenticate": []framework.Map{{"basic": basic}}}
	if name := config.Get("headerField").Text(); name != "" {
		spec["forward"] = framework.Map{name: "sub"} // The claim "sub" holds the user name.
		result.identityHeaders = []string{name}
	}
	return spec
}

// unforwardableHeader matches the header names that an EdgePolicy may not set for the backend in its "forward" block:
// the listed names, and any name with an underscore.
var unforwardableHeader = lazyregexp.New(
	`(?i)^(authorization|cookie|host|x-request-id|x-real-ip|x-forwarded-(for|host|port|proto|scheme))$|_`)

func (t *translation) convertForwardAuth(result *step, s scope, middleware middlewareDefinition, config framework.Field) framework.Map {
	address, err := url.Parse(config.Get("address").Text())
	if err != nil || address.Host == "" || address.User != nil {
		config.FailClosed("its address must be a URL without a password")
		return nil
	}
	// Traefik resolves a short name such as "auth" in its own namespace, so look for the Service there first.
	traefikNamespace := cmp.Or(s.installation.namespace, middleware.namespace)
	host := strings.TrimSuffix(address.Hostname(), ".")
	host = t.qualifyServiceHost(host, traefikNamespace, middleware.namespace)
	address.Host = strings.Replace(address.Host, address.Hostname(), host, 1)
	authServer := framework.Map{"url": address.String(), "style": "forward-auth"}
	if signIn := config.Get("authSigninURL").Text(); signIn != "" {
		authServer["signIn"] = signIn
	}
	claims, forward := convertAuthResponseHeaders(result, config.Get("authResponseHeaders"))
	spec := framework.Map{"authenticate": []framework.Map{{"external": authServer}}}
	if len(claims) > 0 {
		authServer["claims"] = claims
		spec["forward"] = forward
	}
	reportDroppedAuthOptions(config)
	for _, key := range []string{"forwardBody", "preserveRequestMethod"} {
		if config.Get(key).Bool() {
			config.Get(key).FailClosed(
				"headgate calls the authentication server with GET and without the request body; use an ExternalAuth filter instead")
		}
	}
	if requestHeaders := config.Get("authRequestHeaders"); len(requestHeaders.Texts()) > 0 {
		requestHeaders.Differs("headgate sends all request headers to the authentication server")
	}
	if skip := config.Get("tls.insecureSkipVerify"); skip.Bool() && address.Scheme == "https" {
		skip.Differs("headgate verifies the authentication server's certificate; name a ConfigMap with its CA in external.ca of the EdgePolicy")
	}
	if pattern := config.Get("authResponseHeadersRegex"); pattern.Text() != "" {
		pattern.FailClosed("clients could forge these headers; list them in authResponseHeaders, and convert again")
	}
	return spec
}

// convertAuthResponseHeaders converts the list of headers that are copied from the auth server's response to the backend request.
// An EdgePolicy does that in two steps. For X-User, claims = {x-user: X-User} stores the response header as a claim, and
// forward = {X-User: x-user} sets the request header from that claim.
func convertAuthResponseHeaders(result *step, list framework.Field) (claims, forward framework.Map) {
	claims, forward = framework.Map{}, framework.Map{}
	for _, item := range list.Items() {
		name := item.Text()
		if unforwardableHeader.MatchString(name) {
			item.Differs("headgate does not copy the header %s from the authentication server's response to the request", name)
			if strings.EqualFold(name, "Authorization") || strings.Contains(name, "_") {
				// Without the auth server's value, the backend would get the client's value and trust it. So remove the header from the request. An
				// edit without a value does that.
				result.requestHeaders = append(result.requestHeaders, header{name: name})
			}
			continue
		}
		claim := strings.ToLower(name)
		if claims[claim] != nil {
			continue
		}
		claims[claim] = name
		forward[name] = claim
		result.identityHeaders = append(result.identityHeaders, name)
	}
	return claims, forward
}

// These options decide only what Traefik logs, how much it buffers, and whether it relies on a proxy or the server for a header.
func reportDroppedAuthOptions(config framework.Field) {
	for _, dropped := range []struct{ key, advice string }{
		{"trustForwardHeader", "trustedProxies and useForwardedHeaders in headgate.yaml decide whose X-Forwarded headers are trusted"},
		{"preserveLocationHeader", "make the authentication server redirect to absolute URLs"},
		{"headerField", "list the header in authResponseHeaders if the pod needs it"},
		{"maxResponseBodySize", "an EdgePolicy has no such setting"},
		{"maxBodySize", "headgate sends no request body to the authentication server"},
	} {
		if field := config.Get(dropped.key); field.Text() != "" && field.Text() != "false" {
			field.Note("this option is left out; %s", dropped.advice)
		}
	}
	if cookies := config.Get("addAuthCookiesToResponse"); len(cookies.Texts()) > 0 {
		cookies.Differs(
			"this option is left out; if the authentication server renews sessions with these cookies, check that users stay signed in")
	}
}

// qualifyServiceHost expands a short Service name, such as "auth" or "auth.shop", to "auth.shop.svc". That is needed because headgate runs
// outside the cluster, and lacks the DNS search path of a pod.
func (t *translation) qualifyServiceHost(host string, namespaces ...string) string {
	if service, namespace, dotted := strings.Cut(host, "."); dotted {
		if slices.Contains(namespaces, namespace) || t.Find("Service", namespace, service) != nil {
			return host + ".svc"
		}
		return host
	}
	isIPv6 := strings.Contains(host, ":")
	if isIPv6 || host == "localhost" {
		return host
	}
	found := slices.IndexFunc(namespaces, func(namespace string) bool { return t.Find("Service", namespace, host) != nil })
	if found < 0 {
		return host + "." + namespaces[0] + ".svc"
	}
	return host + "." + namespaces[found] + ".svc"
}
