package protection_test

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

const (
	edgeAddress                     = "127.0.0.1"
	httpPort, httpsPort, streamPort = 80, 443, 8443 // streamPort serves the TLSRoutes

	// These are client IPs. All allow-lists contain office, some contain guest, and none contains outsider.
	office, guest, outsider = "127.0.0.2", "127.0.0.3", "127.0.0.4"
	trustedProxy            = "127.0.0.9"

	// The fake authentication server has the realms "one", "two" and "global". Each check that calls the server names one of them, and a
	// session cookie lists the realms that accept it. So this session passes all those checks.
	allRealms = "one.two.global"
)

// credential says which variant of a password, client certificate or token a client presents.
type credential string

const (
	none    credential = ""
	right   credential = "right"
	wrong   credential = "wrong"
	revoked credential = "revoked" // belongs to a former user, whom a Secret may or may not still list
)

// protocol is the protocol of a request. The zero value is plain HTTP/1.1.
type protocol int

const (
	http2 protocol = iota + 1
	grpc
	webSocket
)

type request struct {
	protocol     protocol
	headers      []string
	body         string
	port         int
	method       string
	host, target string // host is normalized; target is the path exactly as it is sent
	hostHeader   string // a variant of host, or a different name if absoluteURL is set
	absoluteURL  bool   // the request line has an absolute URL with host
	serverName   string
	betaHeader   bool // send X-Beta, which some rules and canaries match

	client                string
	proxied               bool // the request comes through the trusted proxy
	password, certificate credential
	cookieName, session   string // the cookie's name, and its value, which lists the valid realms
	viaCloudflare         bool   // send CF-Connecting-IP, which one nginx snippet denies
	forwardedHost         string
	policyHeader          string // the header line with the credential for the world's EdgePolicy
}

// pathDisguises rewrite a path so that some backends still read it as the same path, while others do not. They use dot segments,
// suffixes, unusual separators, upper case and percent-encoding.
var pathDisguises = []func(w *world, path string) string{
	// The examples are for the path /admin. This disguise gives /x/../admin.
	func(w *world, p string) string { return w.padPath(pick(w, "/x", "/api")) + w.parentSegment() + p },
	// Start below another route: /admin/pub/../../admin.
	func(w *world, p string) string {
		return w.padPath("/admin/pub") + w.parentSegment() + w.parentSegment() + p
	},
	// Start with the path, and then leave it: /admin/../x.
	func(w *world, p string) string {
		return p + strings.Repeat(w.parentSegment(), strings.Count(p, "/")) + w.padPath(pick(w, "/x", "/admin/pub"))
	},
	// Make a detour below the path: /admin/7/../pub.
	func(w *world, p string) string {
		return p + w.padPath("/7") + w.parentSegment() + pick(w, "/pub", "/")
	},
	// Append a suffix: /admin;a=b.
	func(w *world, p string) string {
		return p + pick(w, "/", "%0a", "%0a", "%0d", ";a=b", "%2F", "/.", "%3F")
	},
	// Spell a slash differently: /./admin.
	func(w *world, p string) string {
		return w.replaceSlash(p, pick(w, "//", "/./", "%2F", "%2f", `\`, "%5C", ";a/", "%252F"))
	},
	// Insert an encoded slash or a line break before a segment: /%0a/admin.
	func(w *world, p string) string { return w.replaceSlash(p, pick(w, "%2Fb/", "%0a/")) },
	func(_ *world, p string) string { return strings.ToUpper(p) },
	func(w *world, p string) string {
		// Percent-encode a random letter once or twice, unless it is already part of an escape such as %2f.
		i := w.IntN(len(p))
		insideEscape := strings.Contains(p[max(0, i-2):i], "%")
		isLowerCaseLetter := p[i] >= 'a'
		if isLowerCaseLetter && !insideEscape {
			percentSign := pick(w, "%", "%", "%25") // "%25" encodes twice: "a" becomes %2561 instead of %61
			return p[:i] + fmt.Sprintf("%s%x", percentSign, p[i]) + p[i+1:]
		}
		return p
	},
}

func (w *world) parentSegment() string {
	return pick(w, "/..", "/..", "/..", "/%2e%2e", "/.%2E", "%2f..", "%2f..", "/..;", `\..`, "/%252e%252e")
}

// replaceSlash replaces the last slash of a path, or sometimes the one before it. The result still starts with a slash.
func (w *world) replaceSlash(p, replacement string) string {
	i := strings.LastIndex(p, "/")
	if i > 0 && w.oneIn(4) {
		i = strings.LastIndex(p[:i], "/")
	}
	if i == 0 && replacement[0] != '/' {
		return "/" + replacement + p[1:]
	}
	return p[:i] + replacement + p[i+1:]
}

// drawRequests returns random requests for the rules of the world's objects, including their previous versions. It prefers objects
// that have just been edited. Several kinds of users request each URL in turn.
func (w *world) drawRequests(trustsProxy bool) (all []request) {
	var targets []*object
	for _, o := range w.routeObjects() {
		previousVersion := cmp.Or(o.previous, o)
		targets = append(targets, o, o, previousVersion)
		if o.writtenInStep == w.step {
			targets = append(targets, o, o)
		}
	}
	// First repeat the previous step's logged-in requests. The gateway has cached their results, which this step's edits may have outdated.
	all = w.signedIn
	w.signedIn = nil
	for range urlsPerStep {
		targetObject := pick(w, targets...)
		req := w.drawURL(targetObject)
		req.proxied = trustsProxy && w.oneIn(2)
		userRequests := w.asEachUser(req)
		if slices.ContainsFunc(targetObject.filters, func(f *filter) bool { return f.isLogin || referencesPolicy(f) }) {
			// Send each logged-in request three times to the same nginx worker: twice here, and once as a part of userRequests. The first fills
			// the shared cache of authentication results, the second fills the worker's own cache, and the third is answered from there.
			signedIn := where(userRequests, func(candidate request) bool { return candidate.session == allRealms })
			all = slices.Concat(all, signedIn, signedIn)
			w.signedIn = append(w.signedIn, signedIn...)
		}
		all = append(all, userRequests...)
	}
	if slices.Contains(w.routeKinds, httpRoute) {
		host := "a." + w.domain
		all = append(all, request{
			port: streamPort, method: "GET", host: host, hostHeader: host, serverName: host, target: "/", client: pick(w, guest, outsider),
		})
	}
	return all
}

func (w *world) drawURL(o *object) request {
	chosenRule := pick(w, o.rules...)
	req := request{
		port: httpPort, method: cmp.Or(chosenRule.method, pick(w, "GET", "GET", "GET", "GET", "POST", "OPTIONS")),
		betaHeader: chosenRule.needsBeta || w.oneIn(4),
	}
	// Use HTTPS more often if an object may require client certificates.
	mayNeedCertificate := slices.ContainsFunc(w.objects, func(candidate *object) bool {
		isGuardedGateway := candidate.kind == gateway && candidate.filters != nil
		return candidate.has(clientCertAuth) || isGuardedGateway
	})
	useHTTPS := w.oneIn(6)
	if !useHTTPS && mayNeedCertificate {
		useHTTPS = w.oneIn(2)
	}
	if useHTTPS {
		req.port = httpsPort
	}

	hostPattern := cmp.Or(pick(w, o.hosts...), "*."+w.domain)
	if hostPattern == widerThanListener {
		hostPattern = "*." + w.domain
	}
	req.host = strings.Replace(hostPattern, "*", pick(w, "x", "x", "b", "x.y"), 1)
	useAlias := w.oneIn(12)
	if !useAlias && o.has(serverAlias) {
		useAlias = w.oneIn(2)
	}
	if useAlias {
		req.host = "c." + w.domain // the hostname in the annotation server-alias
	}

	// Sometimes put a second hostname into the SNI name or the Host header. The gateway must not confuse it with the real host. The second
	// name is a random host of the world, or publicHost, for which the fake authentication server allows everything.
	secondHost := pick(w, "a.", "b.", "x.") + w.domain
	req.serverName = ifElse(w.oneIn(8), secondHost, req.host)
	req.hostHeader = req.host
	if w.oneIn(4) {
		req.hostHeader = pick(w, strings.ToUpper(req.host), req.host+".", req.host+":"+strconv.Itoa(req.port), secondHost, publicHost)
		// If the Host header has the second name, the request line carries the real host in an absolute URL.
		req.absoluteURL = req.hostHeader == secondHost || req.hostHeader == publicHost
	}

	// Turn a regular expression into a path that matches it.
	req.target = strings.NewReplacer(
		"/.*", w.padPath("/7"),
		"[^/]+", "v1",
		"/[0-9]+$", w.padPath("/7"),
	).Replace(chosenRule.path)
	// The suffix "x" gives a near miss, such as /adminx.
	switch {
	case chosenRule.path == "/" && chosenRule.match != exact:
		req.target = w.padPath(pick(w, "/", "/x", "/metrics", "/Metrics", "/admin", "/queues/%2F"))
	case chosenRule.match == prefix:
		req.target += w.padPath(pick(w, "", "", "/7", "/7", "/%2F", "x"))
	}
	disguiseCount := pick(w, 0, 0, 0, 1, 1, 1, 2)
	for range disguiseCount {
		disguise := pick(w, pathDisguises...)
		req.target = disguise(w, req.target)
	}
	return req
}

// asEachUser returns the request as five users would send it:
//   - a member with all credentials;
//   - the same member without a valid session, who must not profit from a cached login;
//   - a stranger without credentials;
//   - a former member, whose password and certificate are revoked;
//   - a user with a random mix of credentials.
func (w *world) asEachUser(req request) []request {
	member := req
	member.client = office
	member.password, member.certificate = right, right
	member.cookieName = pick(w, "sess", "sess_0") // oauth2-proxy splits a large session into parts
	member.session = allRealms

	signedOut := member
	signedOut.session = pick(w, "", "", "expired")

	stranger := req
	stranger.client = pick(w, guest, guest, outsider)
	stranger.forwardedHost = pick(w, "", "", "", publicHost, publicHost, "a."+w.domain)

	former := member
	former.password, former.certificate = revoked, revoked

	mixed := member
	mixed.client = pick(w, office, office, guest, outsider)
	mixed.viaCloudflare = w.oneIn(2)
	mixed.forwardedHost = pick(w, "", "", publicHost)
	mixed.password = pick(w, right, right, wrong, none)
	mixed.certificate = pick(w, right, right, wrong, none)
	mixed.session = pick(w, "one", "two", "global", "one.global", "two.global", "expired")
	all := []request{member, signedOut, stranger, former, mixed}
	policyCheck := w.block
	for i, user := range all {
		if policyCheck == nil || user.password == none {
			continue
		}
		if policyCheck.header != nil {
			all[i].policyHeader = policyCheck.header(user.password)
		}
		if policyCheck.hostBoundHeader != nil { // This credential is valid for only one host.
			all[i].policyHeader = policyCheck.hostBoundHeader(w, user)
		}
	}
	return all
}

// wireFormat returns the request as HTTP/1.1 text. A client that does not come through the trusted proxy always forges Remote-User, and
// claims the office's IP in X-Forwarded-For.
func (r request) wireFormat(id string) string {
	lines := []string{
		fmt.Sprintf("%s %s%s HTTP/1.1", r.method, ifElse(r.absoluteURL, "http://"+r.host, ""), r.target),
		"Host: " + r.hostHeader, "X-Request-ID: " + id,
		"X-Forwarded-For: " + ifElse(r.proxied, r.client, office),
	}
	add := func(wanted bool, line string) {
		if wanted {
			lines = append(lines, line)
		}
	}
	user := map[credential]string{right: "ann:pw", wrong: "ann:guess", revoked: "eve:pw"}[r.password]
	add(user != "", "Authorization: Basic "+base64.StdEncoding.EncodeToString([]byte(user)))
	add(r.session != "", "Cookie: "+r.cookieName+"="+r.session)
	add(r.policyHeader != "", r.policyHeader)
	add(r.betaHeader, "X-Beta: always")
	add(r.viaCloudflare, "CF-Connecting-IP: 203.0.113.5")
	add(r.forwardedHost != "", "X-Forwarded-Host: "+r.forwardedHost)
	add(r.method == "OPTIONS", "Origin: https://elsewhere.test\r\nAccess-Control-Request-Method: GET")
	add(!r.proxied, "Remote-User: "+forgedProxyUser)
	add(r.protocol == grpc, "Content-Type: application/grpc\r\nTE: trailers")
	add(r.body != "", "Content-Length: "+strconv.Itoa(len(r.body)))
	add(r.protocol == webSocket, "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13")
	lines = append(lines, r.headers...)
	return strings.Join(lines, "\r\n") + "\r\n\r\n" + r.body
}

func (r request) sourceIP() string { return ifElse(r.proxied, trustedProxy, r.client) }
