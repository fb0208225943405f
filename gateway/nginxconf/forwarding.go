package nginxconf

import (
	"slices"

	"headgate/gateway/model"
)

// forwardingHeaders are those by which a proxy tells a backend who the client is, what it asked for and over what.
// Frameworks and servers believe them, so only a trusted proxy may send them. headgate writes some of the family itself
// (peerHeaders); these are the others. forwarding.lua removes more by their prefixes.
//
// Left alone is what clients of common APIs send themselves (Authorization, X-Auth-Token, X-Auth-Key, X-Auth-User, X-Auth-Email),
// and what is signed, so that backends check it (Cf-Access-Jwt-Assertion, X-Goog-Iap-Jwt-Assertion, X-Amzn-Oidc-Data).
func forwardingHeaders() []name {
	return []name{
		// RFC 7239, and its forerunners.
		"Forwarded", "Forwarded-For", "Forwarded-For-IP", "X-Forward-For", "X-Forwarded", "X-Forwarded-By", "X-Forwarded-Server", "X-Forwarded-Client-IP",
		"X-Forwarded-For-Original", "X-Forwarded-Host-Original", "X-Forwarded-Proto-Original", "X-Vercel-Forwarded-For",
		// Over what the client came.
		"X-Forwarded-Protocol", "X-Forwarded-SSL", "X-Forwarded-HTTPS", "X-Forwarded-Proto-Version", "X-URL-Scheme", "Front-End-HTTPS", "X-ARR-SSL",
		"WL-Proxy-SSL", "X-Original-Proto", "X-Original-Scheme", "X-Original-Port", "X-Client-Proto", "X-HTTPS", "CF-Visitor", "CloudFront-Forwarded-Proto",
		// What it asked for: some frameworks route by these instead of the path.
		"X-Forwarded-Prefix", "X-Forwarded-Path", "X-Forwarded-URI", "X-Forwarded-URL", "X-Forwarded-Method", "X-Forwarded-Query",
		"X-Forwarded-Context", "X-Original-URL", "X-Original-URI", "X-Original-Path", "X-Original-Method", "X-Original-Prefix", "X-Original-Host",
		"X-Rewrite-URL", "X-Envoy-Original-Path", "X-Envoy-Original-Host", "X-Host", "X-HTTP-Host-Override", "X-Script-Name", "X-Ingress-Path",
		// Who it is, by address.
		"X-Client-IP", "Client-IP", "True-Client-IP", "X-True-Client-IP", "X-Cluster-Client-IP", "X-Original-For", "X-Original-Remote-Addr",
		"X-Remote-IP", "X-Remote-Addr", "Remote-Addr", "X-ProxyUser-IP", "Proxy-Client-IP", "WL-Proxy-Client-IP", "CF-Connecting-IP", "CF-Connecting-IPv6",
		"CF-Pseudo-IPv4", "Fastly-Client-IP", "Fly-Client-IP", "X-Azure-ClientIP", "X-Azure-SocketIP", "X-AppEngine-User-IP", "X-Envoy-External-Address",
		"X-Envoy-Internal", "X-Nf-Client-Connection-IP", "CloudFront-Viewer-Address",
		// Who it is, by a proxy that asked it to log in.
		"X-Forwarded-User", "X-Forwarded-Email", "X-Forwarded-Groups", "X-Forwarded-Preferred-Username", "X-Forwarded-Access-Token",
		"X-Auth-Request-User", "X-Auth-Request-Email", "X-Auth-Request-Groups", "X-Auth-Request-Preferred-Username", "X-Auth-Request-Access-Token",
		"X-Auth-Request-Redirect", "Remote-User", "Remote-Name", "Remote-Email", "Remote-Groups", "X-Remote-User", "X-Remote-Name", "X-Remote-Email",
		"X-Remote-Group", "X-Remote-Groups", "X-WebAuth-User", "X-WebAuth-Name", "X-WebAuth-Email", "X-WebAuth-Groups", "X-WebAuth-Role",
		"X-Authentik-Username", "X-Authentik-Name", "X-Authentik-Email", "X-Authentik-Groups", "X-Authentik-Uid", "X-Vouch-User", "X-Pomerium-Claim-Email",
		"X-Authenticated-User", "X-Authenticated-Userid", "X-Authenticated-Groups", "X-Authenticated-Scope", "X-Consumer-ID", "X-Consumer-Custom-ID",
		"X-Consumer-Username", "X-Consumer-Groups", "X-Credential-Identifier", "CF-Access-Authenticated-User-Email", "X-Goog-Authenticated-User-Email",
		"X-Goog-Authenticated-User-ID", "X-Amzn-Oidc-Identity", "X-MS-Client-Principal", "X-MS-Client-Principal-ID", "X-MS-Client-Principal-Name",
		"X-MS-Client-Principal-IDP", "Tailscale-User-Login", "Tailscale-User-Name", "X-UserInfo", "X-Proxy-User", "SM-User", "IV-User", "IV-Groups",
		// Who it is, by its certificate.
		"X-Forwarded-Client-Cert", "X-Forwarded-TLS-Client-Cert", "X-Forwarded-TLS-Client-Cert-Info", "X-Client-Cert", "X-Client-Certificate", "X-ARR-ClientCert",
		"Client-Cert", "Client-Cert-Chain", "SSL-Client-Cert", "SSL-Client-Verify", "SSL-Client-Subject-DN", "SSL-Client-Issuer-DN", "SSL-Client-Serial",
		"X-SSL-Cert", "X-SSL-Client-Cert", "X-SSL-Client-Verify", "X-SSL-Client-Subject-DN", "X-SSL-Client-Issuer-DN", "X-SSL-Client-DN", "X-SSL-Client-CN",
		"X-SSL-Client-Serial", "X-SSL-Client-S-DN", "X-SSL-Client-I-DN", "X-SSL-Client-Fingerprint", "X-Client-Verify", "X-Client-DN", "X-Client-S-DN",
		"X-Client-SSL-Cert", "X-TLS-Client-Cert", "X-Amzn-Mtls-Clientcert", "X-Amzn-Mtls-Clientcert-Leaf", "X-Amzn-Mtls-Clientcert-Subject", "X-Amzn-Mtls-Clientcert-Issuer",
	}
}

// cleared takes them away where nobody is trusted. A header that is set to nothing costs no request anything: nginx looks each one up in
// any case. Where some clients are trusted, and where a location has headers of its own, Lua does it (forwarding.lua): a variable for each
// would cost all requests more, and the headers of gRPC have no room for so many.
func cleared() []header {
	var headers []header
	for _, h := range forwardingHeaders() {
		headers = append(headers, header{h, literal(`""`)})
	}
	return headers
}

// clientPort is the port that clients of a listener use: the published one where no listener of the scheme has it, for
// then something between leads from that one to this.
func (c conf) clientPort(l model.Listener) number {
	published := c.settings.HTTPPort
	if l.Scheme == model.HTTPS {
		published = c.settings.RedirectPort
	}
	direct := func(other model.Listener) bool {
		return other.OpenedBy == "" && other.Scheme == l.Scheme && other.Address.Port() == published
	}
	if published == 0 || l.OpenedBy != "" || slices.ContainsFunc(c.listeners, direct) {
		return number(l.Address.Port())
	}
	return number(published)
}

// forwardedPorts declares the port that a client of a trusted proxy used: what the proxy says, else what stands in the host that it says,
// else that of the scheme that it says. $headgate_port is the port that is sent to peers, whoever asks.
func (c conf) forwardedPorts(w *writer) {
	w.block(func() {
		w.lines("default $server_port;")
		seen := map[string]bool{}
		for _, l := range c.listeners {
			port := number(l.Address.Port())
			key := join{schemeOf(l.Scheme), port}
			if client := c.clientPort(l); client != port && !seen[string(key.appendTo(nil))] {
				seen[string(key.appendTo(nil))] = true
				w.directive("", key, client)
			}
		}
	}, "map $scheme$server_port "+c.listenerPort())
	https, http := number(c.settings.RedirectPort), number(c.settings.HTTPPort)
	if https == 0 {
		https = 443
	}
	if http == 0 {
		http = 80
	}
	w.block(func() {
		w.lines("default $headgate_own_port;")
		w.directive(`"~*^\s*(?:https|wss)\b"`, https)
		w.directive(`"~*^\s*(?:http|ws)\b"`, http)
	}, "map $http_x_forwarded_proto $headgate_scheme_port")
	w.lines(
		`map $http_x_forwarded_host $headgate_host_port {`,
		`    default $headgate_scheme_port;`,
		`    "~^\s*(?:\[[^\]]*\]|[^,\s:\[]+):(?<headgate_first_port>[0-9]{1,5})\s*(?:,|$)" $headgate_first_port;`,
		`}`,
		`map $http_x_forwarded_port $headgate_forwarded_port { default $http_x_forwarded_port; "" $headgate_host_port; }`,
		`map $headgate_trusted $headgate_port { default $headgate_own_port; 1 $headgate_forwarded_port; }`,
	)
}
