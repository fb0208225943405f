package traefik

import (
	"cmp"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
)

// service is the converted destination of a Traefik router: its backends, with nested TraefikServices flattened.
// Problems are reported on the input field: with Close if the route must reject all requests, and otherwise with Differs or Note.
type service struct {
	backends []gatewayv1.HTTPBackendRef
	// shares holds each backend's fraction of the traffic.
	shares  []float64
	mirrors []gatewayv1.HTTPRouteFilter
	session *gatewayv1.SessionPersistence
	// steps are the service's converted middlewares. There is also a step for each TraefikService and ServersTransport in use, so that
	// findings about these objects apply to the rule.
	steps []*step
	// h2c are the backends that speak HTTP/2 without TLS.
	h2c []servicePort
	// internal is true for Traefik's built-in services, such as its dashboard.
	internal bool
}

type servicePort struct {
	snapshot.Key
	port int
}

// readServices flattens a list of weighted services into one. depth is the nesting level of TraefikServices.
func (t *translation) readServices(s scope, items []framework.Field, depth int) *service {
	all := &service{}
	total := 0.0
	weight := func(f framework.Field) float64 {
		if !f.Get("weight").Exists() {
			return 1
		}
		return float64(max(0, f.Get("weight").Int()))
	}
	for _, f := range items {
		total += weight(f)
	}
	for _, f := range items {
		one := t.readService(s, f, depth)
		for _, share := range one.shares {
			all.shares = append(all.shares, share*weight(f)/max(1, total))
		}
		all.backends = append(all.backends, one.backends...)
		all.mirrors = append(all.mirrors, one.mirrors...)
		all.steps = append(all.steps, one.steps...)
		all.session = cmp.Or(all.session, one.session)
		all.h2c = append(all.h2c, one.h2c...)
		all.internal = one.internal && len(items) == 1
		if len(items) > 1 && (len(f.Get("middlewares").Items()) > 0 || f.Get("passHostHeader").Peek() == false) {
			f.Differs("its middlewares and its Host apply to all backends of the rule")
		}
	}
	// With several backends, express the shares in thousandths. Round up, so that a small share does not become 0.
	for i := 0; i < len(all.backends) && len(all.backends) > 1; i++ {
		all.backends[i].Weight = new(int32(all.shares[i]*1000 + 0.999))
	}
	return all
}

// readService converts a reference to a Kubernetes Service or a TraefikService.
func (t *translation) readService(s scope, f framework.Field, depth int) *service {
	name := f.Get("name").Text()
	namespace := cmp.Or(f.Get("namespace").Text(), s.namespace)
	for _, key := range []string{"nativeLB", "nodePortLB", "responseForwarding"} {
		f.Get(key).Use()
	}
	if f.Get("kind").Text() == "TraefikService" || strings.Contains(name, "@") {
		if f.Get("port").Use(); strings.HasSuffix(name, "@internal") {
			if name == "noop@internal" {
				f.Note("a request that no middleware answers gets 500 instead of 418")
			}
			return &service{internal: name != "noop@internal"}
		}
		return t.readTraefikService(s, t.find(s, "TraefikService", name, namespace, f), depth)
	}
	if !t.mayRefer(s, namespace, f) {
		return &service{}
	}
	key := snapshot.Key{Namespace: namespace, Name: name}
	port := t.Port(namespace, name, f.Get("port"))
	out := &service{backends: []gatewayv1.HTTPBackendRef{t.Backend(namespace, name, port)}, shares: []float64{1}}
	if f.Object().Kind == "IngressRouteTCP" || f.Object().Kind == "IngressRouteUDP" {
		if proxy := f.Get("proxyProtocol"); proxy.Exists() {
			t.AnnotateService(f, namespace, name, "headgate.io/proxy-protocol", "v"+cmp.Or(proxy.Get("version").Text(), "2"))
		}
		return out
	}
	if o := t.Find("Service", namespace, name); o != nil {
		for _, key := range o.Annotations(annotationPrefix) {
			o.Annotation(key).Use() // Mark them as read: Traefik applies a Service's annotations only to Ingresses.
		}
	}
	if strategy := f.Get("strategy"); !strings.Contains("wrr RoundRobin", strategy.Text()) {
		strategy.Differs("endpoints take turns; choose another way with the annotation headgate.io/load-balance of the Service")
	}
	s.namespace = namespace
	out.session, out.steps = sticky(f.Get("sticky.cookie"), f.Get("sticky.cookie.name")), t.referenced(s, f.Get("middlewares"), nil)
	t.connect(out, s, servicePort{key, port}, f.Get("scheme"), f.Get("serversTransport"), f.Get("passHostHeader"))
	return out
}

func (t *translation) readTraefikService(s scope, o *framework.Object, depth int) *service {
	out := &service{}
	if o == nil {
		return out
	}
	s.namespace = o.Namespace
	switch weighted, mirroring := o.Get("spec.weighted"), o.Get("spec.mirroring"); {
	case depth > 4:
		o.Get("spec").Close("it is nested too deeply, or contains itself")
	case weighted.Exists():
		out = t.readServices(s, weighted.Get("services").Items(), depth+1)
		out.session = cmp.Or(sticky(weighted.Get("sticky.cookie"), weighted.Get("sticky.cookie.name")), out.session)
	case mirroring.Exists():
		out = t.readService(s, mirroring, depth+1)
		for _, f := range mirroring.Get("mirrors").Items() {
			percent := int32(min(max(0, f.Get("percent").Int()), 100))
			to := t.readService(s, f, depth+1)
			out.h2c = append(out.h2c, to.h2c...)
			for _, b := range to.backends {
				mirror := &gatewayv1.HTTPRequestMirrorFilter{BackendRef: b.BackendObjectReference, Percent: &percent}
				out.mirrors = append(out.mirrors, gatewayv1.HTTPRouteFilter{Type: gatewayv1.HTTPRouteFilterRequestMirror, RequestMirror: mirror})
			}
		}
	}
	out.steps = append(out.steps, &step{from: o.Field})
	return out
}

// convertStickyCookie returns nil if sticky sessions are off.
func sticky(on, name framework.Field) *gatewayv1.SessionPersistence {
	if !on.Exists() || on.Peek() == "false" {
		return nil
	}
	on.Note("sessions start anew, with a cookie of the browser's session that is HttpOnly; sessionPersistence needs the experimental CRDs")
	session := &gatewayv1.SessionPersistence{Type: new(gatewayv1.CookieBasedSessionPersistence)}
	if name.Text() != "" {
		session.SessionName = new(name.Text())
	}
	return session
}

func (t *translation) readIngressBackend(in *installation, namespace string, f framework.Field) *service {
	key := snapshot.Key{Namespace: namespace, Name: f.Get("service.name").Text()}
	at := f.Get("service.port.number")
	if !at.Exists() {
		at = f.Get("service.port.name")
	}
	port := t.Port(namespace, key.Name, at)
	out := &service{backends: []gatewayv1.HTTPBackendRef{t.Backend(namespace, key.Name, port)}}
	of := func(name string) framework.Field {
		annotation(f.Object(), name).Use() // Traefik ignores the annotation on the Ingress itself, so only mark it as read there.
		if o := t.Find("Service", namespace, key.Name); o != nil {
			return annotation(o, name)
		}
		return f.Key(name) // an empty field
	}
	of("service.nativelb").Use()
	out.session, out.steps = sticky(of("service.sticky.cookie"), of("service.sticky.cookie.name")), t.named(in, of("service.middlewares").Text(), of("service.middlewares"))
	t.connect(out, scope{installation: in}, servicePort{key, port}, of("service.serversscheme"), of("service.serverstransport"), of("service.passhostheader"))
	return out
}

const noALPN = "headgate speaks HTTP/1.1 to a backend with TLS, and does not ask it for HTTP/2; write a GRPCRoute for gRPC"

// convertTransport converts how Traefik connects to a Service's port: the protocol, TLS verification, timeout and Host header.
func (t *translation) connect(out *service, s scope, to servicePort, schemeAt, transportAt, passHost framework.Field) {
	key, port, scheme, external := to.Key, to.port, schemeAt.Text(), ""
	if o := t.Find("Service", key.Namespace, key.Name); o != nil {
		external = o.Get("spec.externalName").Text()
		for _, p := range o.Get("spec.ports").Items() {
			if p.Get("port").Int() == port && strings.HasPrefix(p.Get("name").Text(), "https") {
				scheme = cmp.Or(scheme, "https")
			}
		}
	}
	if external != "" && !s.allows("kubernetescrd", "allowexternalnameservices") && !s.allows("kubernetesingress", "allowexternalnameservices") {
		schemeAt.Close("Traefik does not serve Service %s, because allowExternalNameServices is off", key)
	}
	if passHost.Exists() && !passHost.Bool() {
		passHost.Note("Host is the name of the Service, and not the address of a pod")
		out.steps = append(out.steps, &step{from: passHost, request: []header{{"Host", cmp.Or(external, key.Name+"."+key.Namespace+".svc")}}})
	}
	transport := schemeAt.Key("none") // an empty field, unless a ServersTransport is found below
	insecure := s.get("serverstransport.insecureskipverify").on() || s.assumed
	if name := transportAt.Text(); name != "" {
		if o := t.find(s, "ServersTransport", name, "", transportAt); o != nil {
			transport, insecure = o.Get("spec"), o.Get("spec.insecureSkipVerify").Bool()
			out.steps = append(out.steps, &step{from: o.Field, policy: t.timeoutPolicy(o)})
		}
	}
	for _, name := range []string{"forwardingTimeouts", "maxIdleConnsPerHost", "disableHTTP2"} {
		if f := transport.Get(name); f.Exists() {
			f.Note("the keys below upstreams in headgate.yaml decide this; only a responseHeaderTimeout of 0 or over a minute is converted")
		}
	}
	serverName := cmp.Or(transport.Get("serverName").Text(), external)
	ca := authorityOf(transport)
	if own := transport.Get("certificatesSecrets"); len(own.Items()) > 0 {
		own.Differs("the backend gets no client certificate; name one for all backends in tls.backend of the Gateway")
	}
	switch {
	case scheme == "h2c":
		out.h2c = []servicePort{to}
	case scheme != "https" && (scheme != "" || port != 443):
		t.plain[to] = true
	case insecure:
		schemeAt.Note("the certificate of the backend is not verified; write a BackendTLSPolicy to verify it")
		schemeAt.Note(noALPN)
		t.AppProtocol(schemeAt, key.Namespace, key.Name, port, "https")
	default:
		schemeAt.Note(noALPN)
		t.BackendTLS(schemeAt, key, port, ca, serverName)
	}
}

// timeoutPolicy returns a policy that raises the timeout if a ServersTransport waits longer than headgate's default of one minute.
// Otherwise it returns nil. Traefik's value 0, for no limit, becomes 24 hours.
func (t *translation) timeoutPolicy(o *framework.Object) *framework.Policy {
	f := o.Get("spec.forwardingTimeouts.responseHeaderTimeout")
	wait := cmp.Or(f.Duration(), 24*time.Hour)
	if !f.Exists() || wait <= time.Minute {
		return nil
	}
	return t.Policy(o.Field, o.Name, framework.Map{"proxy": framework.Map{"idleTimeout": *framework.Duration(wait)}})
}

// firstRootCA returns the first CA that a ServersTransport trusts, and reports any others as not converted.
func authorityOf(transport framework.Field) gatewayv1.LocalObjectReference {
	var all []gatewayv1.LocalObjectReference
	add := func(kind gatewayv1.Kind, name framework.Field) {
		if name.Text() == "" {
			return
		}
		if all = append(all, gatewayv1.LocalObjectReference{Kind: kind, Name: gatewayv1.ObjectName(name.Text())}); len(all) > 1 {
			name.Differs("only %s %s is trusted; put all authorities into it", all[0].Kind, all[0].Name)
		}
	}
	for _, f := range transport.Get("rootCAsSecrets").Items() {
		add("Secret", f)
	}
	for _, f := range transport.Get("rootCAs").Items() {
		add("Secret", f.Get("secret"))
		add("ConfigMap", f.Get("configMap"))
	}
	return cmp.Or(all...)
}
