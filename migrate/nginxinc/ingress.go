package nginxinc

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
	"headgate/migrate/ingresses"
)

// mergeableType returns "master", "minion" or, for an ordinary Ingress, "". The NGINX Ingress Controller can merge the Ingresses of a
// host: one master defines the host and its TLS settings, and the minions add paths.
func mergeableType(o *framework.Object) string {
	return o.Annotation(org + "mergeable-ingress-type").Text()
}

// ingress converts one Ingress and its annotations. Reading an input field marks it as converted, as do Use and the Accept methods;
// unread fields are reported to the user. Calling Close on a field makes its routes fail closed.
type ingress struct {
	*converter
	// object is the Ingress. master is its master if it is a minion, and otherwise the Ingress itself.
	own, master *framework.Object
}

// serverAnnotation returns an annotation that applies to the whole host, and that a minion therefore cannot set. It falls back to the
// default from the ConfigMap.
func (in ingress) ofServer(name string) framework.Field {
	if field := in.own.Annotation(org + name); in.own != in.master && field.Exists() {
		field.Note("the controller ignores it on a minion")
	}
	return in.orDefault(in.master.Annotation(org+name), name)
}

// inherited returns an annotation of the Ingress. It falls back to the master's annotation, and then to the default from the ConfigMap.
func (in ingress) inherited(name string) framework.Field {
	field := in.own.Annotation(org + name)
	ofMaster := in.master.Annotation(org + name)
	if !field.Exists() {
		return in.orDefault(ofMaster, name)
	}
	if ofMaster.Exists() {
		ofMaster.Use()
	}
	return field
}

// orDefault replaces a missing field by the entry of the ConfigMap.
func (c *converter) orDefault(field framework.Field, name string) framework.Field {
	if !field.Exists() && isDefault(name) {
		return c.defaultsOf(field.Object()).Key(name)
	}
	return field
}

// convertIngresses converts all Ingresses into routes. It groups the routes by master and hostname, like nginx's server blocks.
func (c *converter) convertIngresses() {
	type hostOf struct {
		master *framework.Object
		name   string
	}
	servers := map[hostOf]*server{}
	order := []*server{}
	for _, o := range c.Ingresses() {
		if mergeableType(o) == "master" {
			c.readMaster(o)
			continue
		}
		ingresses.Convert(c.Conversion, o, func(r *framework.Route) {
			in := ingress{c, o, o}
			name := strings.Join(r.Hostnames, "")
			if mergeableType(o) == "minion" {
				in.master = c.joinMaster(r, name)
			} else {
				c.closeUnlessOwner(r)
			}
			key := hostOf{in.master, name}
			if servers[key] == nil {
				servers[key] = &server{converter: c, root: in.master}
				order = append(order, servers[key])
			}
			in.convertRoute(r, servers[key])
		})
	}
	for _, s := range order {
		s.finish()
	}
}

// markMasterConverted marks the fields of a master as converted. A master has a host but no paths, so it gets no route of its own.
func (c *converter) readMaster(master *framework.Object) {
	master.Get("spec.ingressClassName").AcceptText()
	for _, entry := range master.Get("spec.tls").Items() {
		entry.Use()
	}
	for _, rule := range master.Get("spec.rules").Items() {
		if paths := rule.Get("http.paths"); len(paths.Items()) == 0 {
			rule.Use()
		}
	}
}

// joinMaster attaches a minion's route to the listeners of its master, and returns the master. If there is no master, it makes the
// route fail closed and returns the minion.
func (c *converter) joinMaster(r *framework.Route, host string) *framework.Object {
	master := c.ownerOf(r.Source, host)
	if master == nil || mergeableType(master) != "master" {
		r.Source.Annotation(org + "mergeable-ingress-type").Close("no master of its host is in the input, and that may restrict access; add it")
		return r.Source
	}
	r.On = []framework.Listener{framework.HTTP()}
	r.From = append(r.From, master.Field)
	for _, entry := range master.Get("spec.tls").Items() {
		if slices.Contains(entry.Get("hosts").Texts(), host) && len(r.On) == 1 {
			r.On = append(r.On, framework.HTTPS(master.Namespace, entry.Get("secretName").Text()))
		}
	}
	for _, name := range master.Annotations("external-dns.") {
		// Copy the map before changing it. Unlike maps.Clone, this also turns nil into an empty map.
		r.Annotations = maps.Collect(maps.All(r.Annotations))
		r.Annotations[name] = master.Annotation(name).Text()
	}
	return master
}

// convertRoute applies the annotations to each rule of a route, and adds the route to its server.
func (in ingress) convertRoute(r *framework.Route, s *server) {
	in.listen(r)
	s.redirect = in.redirectStatus(r)
	secure := slices.IndexFunc(r.On, framework.Listener.IsHTTPS)
	if secure >= 0 && r.On[secure].Port != framework.HTTPS("", "").Port {
		s.httpsPort = r.On[secure].Port
	}
	p := part{route: r}
	for _, rule := range r.Rules {
		l := &location{converter: in.converter, Rule: rule, of: in.own}
		l.StringPrefix = in.convertPath(l)
		if seconds, directives := in.hsts(); directives != nil && (in.ofServer("hsts-behind-proxy").Bool() || secure >= 0) {
			l.setHSTS(seconds, directives...)
		}
		p.locations = append(p.locations, l)
	}
	if root := in.ofServer("app-root"); root.Text() != "" && len(s.parts) == 0 {
		l := &location{converter: in.converter, Rule: &framework.Rule{From: []framework.Field{root}}, of: in.own}
		l.Matches = []gatewayv1.HTTPRouteMatch{framework.Exact("/")}
		l.redirect(root, root.Text(), found)
		p.locations = slices.Insert(p.locations, 0, l)
	}
	s.parts = append(s.parts, p)
}

// applyListenPorts replaces the route's listeners with one for each port in the annotations listen-ports and listen-ports-ssl.
func (in ingress) listen(r *framework.Route) {
	httpPorts := in.ofServer("listen-ports")
	httpsPorts := in.ofServer("listen-ports-ssl")
	var on []framework.Listener
	for _, l := range r.On {
		field := httpPorts
		if l.IsHTTPS() {
			field = httpsPorts
		}
		if !field.Exists() {
			on = append(on, l)
		}
		for _, text := range list(field.Text()) {
			if l.Port, _ = strconv.Atoi(text); l.Port < 1 || l.Port > 65535 {
				field.Close("it is not a list of ports; write numbers with commas between them")
				continue
			}
			on = append(on, l)
		}
	}
	httpsPorts.AcceptText()
	if on != nil {
		r.On = on
	}
}

// redirectStatus returns the status code of the redirect from HTTP to HTTPS, or 0 if the redirect is turned off.
func (in ingress) redirectStatus(r *framework.Route) int {
	status := cmp.Or(in.ofServer("http-redirect-code").Int(), movedPermanently)
	withTLS := in.ofServer("ssl-redirect")
	behindProxy := in.ofServer("redirect-to-https")
	if old := in.master.Annotation("ingress.kubernetes.io/ssl-redirect"); old.Exists() && !in.master.Annotation(org+"ssl-redirect").Exists() {
		withTLS = old
	}
	if behindProxy.Bool() && !slices.ContainsFunc(r.On, framework.Listener.IsHTTPS) {
		r.From = append(r.From, behindProxy)
		behindProxy.Differs("it is for a load balancer that ends TLS, and the host is served over http; give it a certificate, and redirect with a filter")
	}
	if withTLS.Exists() && !withTLS.Bool() && !behindProxy.Bool() {
		return 0
	}
	return status
}

// convertPath sets the match of one Ingress path, and applies the annotations to its rule. It returns the path for a prefix match, and
// "" for an exact match or a regular expression.
func (in ingress) convertPath(l *location) (prefix string) {
	path := l.From[0].Get("path").Text()
	kind := l.From[0].Get("pathType").Text()
	switch regex := in.own.Annotation(org + "path-regex"); {
	case regex.Text() == "exact" && path != "":
		l.Matches = []gatewayv1.HTTPRouteMatch{framework.Exact(path)}
	case regex.Text() == "case_sensitive" && path != "":
		l.matchRegex("", "^"+path)
	case regex.Text() == "case_insensitive" && path != "":
		l.matchRegex("(?i)", "^"+path)
	case kind != "Exact":
		prefix = cmp.Or(path, "/")
	}
	in.master.Annotation(org + "path-regex").AcceptText() // minions do not inherit it
	if len(l.Matches) == 0 {
		l.Matches = []gatewayv1.HTTPRouteMatch{framework.Prefix("/")}
	}
	in.restrict(l)
	in.editHeaders(l)
	for _, name := range []string{"client-max-body-size", "proxy-read-timeout", "proxy-send-timeout", "proxy-buffer-size"} {
		field := in.inherited(name)
		l.tune(field, strings.ReplaceAll(name, "-", "_"), field.Text())
	}
	for _, name := range []string{
		"proxy-connect-timeout", "proxy-buffering", "proxy-buffers", "proxy-busy-buffers-size", "proxy-max-temp-file-size", "client-body-buffer-size", "keepalive",
		"upstream-zone-size", "server-tokens",
	} {
		if field := in.inherited(name); field.Exists() {
			field.Note("headgate.yaml sets that for all routes")
		}
	}
	for _, backend := range l.BackendRefs {
		in.convertBackend(l, backend)
	}
	l.retry(func(rest string) framework.Field { return in.inherited("proxy-next-upstream" + rest) })
	if target := in.own.Annotation(org + "rewrite-target"); target.Text() != "" {
		l.rewrite(target, target.Text())
	}
	for _, field := range []framework.Field{in.ofServer("server-snippets"), in.inherited("location-snippets")} {
		l.convertSnippet(field)
	}
	return prefix
}

// entryFor finds the entry of a Service in a list such as "serviceName=a rewrite=/;serviceName=b rewrite=/b", and returns its other words.
func entryFor(field framework.Field, service string) []string {
	for entry := range strings.SplitSeq(field.Text(), ";") {
		if words := strings.Fields(entry); len(words) > 1 && words[0] == "serviceName="+service {
			return words[1:]
		}
	}
	return nil
}

func (in ingress) convertBackend(l *location, backend gatewayv1.HTTPBackendRef) {
	service := string(backend.Name)
	// ifListed returns the named annotation if it lists this Service, and otherwise an empty field.
	listing := func(name string) framework.Field {
		if field := in.own.Annotation(org + name); slices.Contains(list(field.Text()), service) {
			return field
		}
		return framework.Field{}
	}
	listing("websocket-services") // Only mark it as converted: headgate always allows WebSockets.
	l.speak(backend, listing("ssl-services"), listing("grpc-services"))
	l.balance(backend, in.inherited)
	if words := entryFor(in.own.Annotation(org+"rewrites"), service); words != nil {
		l.replacePrefix(strings.TrimPrefix(words[0], "rewrite="))
	}
	for _, edition := range []string{plus, org} {
		field := in.own.Annotation(edition + "sticky-cookie-services")
		if words := entryFor(field, service); words != nil {
			var lifetime time.Duration
			for _, word := range words {
				if text, has := strings.CutPrefix(word, "expires="); has {
					lifetime, _ = parseTime(text) // An invalid time results in a session cookie.
				}
			}
			l.keepSessions(field, lifetime)
		}
	}
}

// enableStickySessions turns on cookie-based session persistence. A lifetime of 0 means a session cookie.
func (l *location) keepSessions(field framework.Field, lifetime time.Duration) {
	field.Note("the cookie gets a name and attributes of headgate's")
	l.SessionPersistence = &gatewayv1.SessionPersistence{}
	if lifetime > 0 {
		l.SessionPersistence.AbsoluteTimeout = framework.Duration(lifetime)
		l.SessionPersistence.CookieConfig = &gatewayv1.CookieConfig{LifetimeType: new(gatewayv1.PermanentCookieLifetimeType)}
	}
}

func (in ingress) editHeaders(l *location) {
	for _, name := range list(l.from(in.ofServer("proxy-hide-headers")).Text()) {
		framework.SetHeader(l.ResponseHeaders(), name, "")
	}
	for _, field := range []framework.Field{in.master.Annotation(org + "proxy-set-headers"), in.own.Annotation(org + "proxy-set-headers")} {
		for entry := range strings.SplitSeq(field.Text(), ",") {
			if name, value, has := strings.Cut(entry, ":"); has { // A name without a value just forwards the client's header.
				l.setRequestHeader(field, strings.TrimSpace(name), strings.TrimSpace(value))
			}
		}
	}
	added := l.from(in.inherited("add-header"))
	for entry := range strings.SplitSeq(added.Text(), ",") {
		// An entry is "Name: value" or "Name: value: always". The flag "always" is dropped.
		name, value, _ := strings.Cut(entry, ":")
		if rest, always := strings.CutSuffix(strings.TrimSpace(value), "always"); always && strings.HasSuffix(strings.TrimSpace(rest), ":") {
			value = strings.TrimSuffix(strings.TrimSpace(rest), ":")
		}
		l.addResponseHeader(added, strings.TrimSpace(name), strings.TrimSpace(value))
	}
}

// hsts returns the max-age and the other directives of the Strict-Transport-Security header. directives is nil if HSTS is off.
func (in ingress) hsts() (seconds int, directives []string) {
	const month = 30 * 24 * 60 * 60
	seconds = month
	directives = []string{"preload"}
	if age := in.ofServer("hsts-max-age"); age.Exists() {
		seconds = age.Int()
	}
	if in.ofServer("hsts-include-subdomains").Bool() {
		directives = []string{"includeSubDomains", "preload"}
	}
	in.ofServer("hsts-behind-proxy").AcceptBool()
	if !in.ofServer("hsts").Bool() {
		return 0, nil
	}
	return seconds, directives
}

// convertAccessControl converts the Policy references, basic authentication and rate limit of an Ingress. JWT validation and the App
// Protect firewall cannot be converted, so they make the rule fail closed.
func (in ingress) restrict(l *location) {
	named := func(o *framework.Object) (refs []policyRef) {
		for _, edition := range []string{org, plus} {
			field := o.Annotation(edition + "policies")
			for _, text := range list(field.Text()) {
				namespace, name := reference(o.Namespace, text)
				refs = append(refs, policyRef{field, namespace, name})
			}
		}
		return refs
	}
	l.applyPolicies(named(in.master), named(in.own))
	if secret := in.inherited("basic-auth-secret"); secret.Text() != "" {
		l.askPassword(secret, secret.Object().Annotation(org+"basic-auth-realm"), secret.Object().Name+"-users")
	}
	for _, o := range []*framework.Object{in.master, in.own} {
		if key := o.Annotation(plus + "jwt-key"); key.Exists() {
			l.close(key, noIssuer)
		}
		if waf := o.Annotation("appprotect.f5.com/app-protect-enable"); waf.Bool() {
			l.close(waf, noWAF)
		}
	}
	l.limitRate(in.own.Name+"-limit", rateLimit{
		rate: in.inherited("limit-req-rate"), key: in.inherited("limit-req-key"), burst: in.inherited("limit-req-burst"), dryRun: in.inherited("limit-req-dry-run"),
		status: in.inherited("limit-req-reject-code"), scale: in.inherited("limit-req-scale"),
		harmless: []framework.Field{
			in.inherited("limit-req-zone-size"), in.inherited("limit-req-log-level"), in.inherited("limit-req-no-delay"), in.inherited("limit-req-delay"),
		},
	})
}
