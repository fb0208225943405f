package envoygateway

import (
	"cmp"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/cmd/headgate/migrate/frame"
)

// leaveOut notes the fields that only tune Envoy's connections.
func leaveOut(spec frame.Field, paths string) {
	for path := range strings.FieldsSeq(paths) {
		if f := spec.Get(path); f.Exists() {
			f.Note("it tunes the connections of Envoy, and is left out")
		}
	}
}

func (c conversion) clientTraffic(spec frame.Field) {
	leaveOut(spec, "tcpKeepalive http2 tls.alpnProtocols connection.bufferLimit connection.maxAcceptPerSocketEvent")
	if f := spec.Key("http3"); f.Exists() {
		f.Note("clients use HTTP/2; with OpenResty, listeners.http3 offers HTTP/3")
	}
	if f := spec.Get("tls.minVersion"); f.Text() == "1.3" {
		c.Set(f, "tls.protocols", "TLSv1.3")
	} else if f.Text() == "1.0" || f.Text() == "1.1" {
		f.Differs("headgate wants TLS 1.2 unless tls.protocols says otherwise")
	}
	if f := spec.Get("clientIPDetection.xForwardedFor.trustedCIDRs"); f.Exists() {
		c.Set(f, "trustedProxies", f.Texts()...)
		c.Set(f, "useForwardedHeaders", "true")
	}
	if f := spec.Get("clientIPDetection.xForwardedFor.numTrustedHops"); f.Int() > 0 {
		f.Differs("headgate trusts networks, not a number of hops; set trustedProxies and useForwardedHeaders, or it sees the proxy's address")
	}
}

func (c conversion) backendTraffic(o *frame.Object, r *frame.Route) {
	spec := o.Key("spec")
	leaveOut(spec, "tcpKeepalive connection.bufferLimit")
	for _, rule := range r.Rules {
		written := len(rule.From) > 0 && rule.From[0].Get("timeouts.request").Exists()
		if f := spec.Get("timeout.http.requestTimeout"); f.Text() != "" && !written {
			rule.Timeouts = cmp.Or(rule.Timeouts, &gatewayv1.HTTPRouteTimeouts{})
			rule.Timeouts.Request = frame.Duration(f.Duration())
		}
		if f := spec.Key("retry"); f.Exists() && len(rule.BackendRefs) > 0 && f.Get("retryOn.httpStatusCodes").Exists() {
			rule.Retry = &gatewayv1.HTTPRouteRetry{Attempts: new(cmp.Or(f.Key("numRetries").Int(), 2))}
			f.Get("retryOn.httpStatusCodes").Decode(&rule.Retry.Codes)
			f.Get("retryOn.triggers").Use()
		} else if f.Exists() && !f.Get("retryOn.httpStatusCodes").Exists() {
			f.Note("headgate retries failed connections by default, and no statuses")
		}
	}
	for _, name := range []string{"compression", "compressor"} {
		if f := spec.Key(name); len(f.Items()) > 0 {
			f.Note("answers are compressed with gzip")
			r.Policies = append(r.Policies, c.Policy(f, o.Name, frame.Map{"compress": true}))
		}
	}
}

func (c conversion) security(o *frame.Object, r *frame.Route) {
	spec, out := o.Key("spec"), frame.Map{}
	if f := spec.Get("basicAuth.users"); f.Exists() && !spec.Key("oidc").Exists() {
		out["authenticate"] = []frame.Map{{"basic": frame.Map{"secret": c.Secret(f, o.Namespace, o.Name+"-users", map[string][]frame.Value{
			"auth": {{Secret: secretName(f), Key: ".htpasswd"}},
		})}}}
	}
	if f := spec.Key("oidc"); f.Exists() {
		id := frame.Value{Text: f.Key("clientID").Text()}
		if ref := f.Key("clientIDRef"); ref.Exists() {
			id = frame.Value{Secret: secretName(ref), Key: "client-id"}
		}
		secret := c.Secret(f, o.Namespace, o.Name+"-oidc", map[string][]frame.Value{
			"clientID": {id}, "clientSecret": {{Secret: secretName(f.Key("clientSecret")), Key: "client-secret"}},
		})
		f.Key("redirectURL").Note("register https://HOST/.headgate/callback at the provider; the logout is at /.headgate/logout")
		f.Key("logoutPath").Use()
		out["authenticate"] = []frame.Map{{"oidc": withoutEmpty(frame.Map{"issuer": f.Get("provider.issuer").Text(), "secret": secret, "scopes": f.Key("scopes").Texts()})}}
	}
	if f := spec.Get("jwt.providers"); len(f.Items()) > 0 && out["authenticate"] == nil {
		var methods []frame.Map
		for _, p := range f.Items() {
			p.Key("name").Use()
			jwt := frame.Map{"issuer": p.Key("issuer").Text(), "audiences": p.Key("audiences").Texts(), "jwksURL": p.Get("remoteJWKS.uri").Text()}
			if len(withoutEmpty(jwt)) < 3 {
				p.Close("headgate needs issuer, audiences and remoteJWKS.uri")
				continue
			}
			methods = append(methods, frame.Map{"jwt": jwt})
		}
		if len(methods) > 0 {
			out["authenticate"] = methods
		}
	}
	authorization(spec.Key("authorization"), out)
	if len(out) > 0 {
		r.Policies = append(r.Policies, c.Policy(spec, o.Name, out))
	}
	if f := spec.Key("extAuth"); f.Exists() && r.HTTP() {
		c.external(f, r)
	}
}

// secretName leaves a namespace unread, which closes.
func secretName(ref frame.Field) string {
	ref.Key("group").Use()
	ref.Key("kind").Use()
	return ref.Key("name").Text()
}

// authorization converts rules that all say the opposite of the default, so that their order does not count.
func authorization(f frame.Field, out frame.Map) {
	if !f.Exists() {
		return
	}
	action, networks := "Allow", []string{}
	if f.Key("defaultAction").Text() == "Allow" {
		action = "Deny"
	}
	for _, rule := range f.Key("rules").Items() {
		rule.Key("name").Use()
		own := rule.Get("principal.clientCIDRs").Texts()
		if networks = append(networks, own...); rule.Key("action").Text() != action || len(own) == 0 {
			rule.Close("only rules on clientCIDRs that contradict defaultAction are converted")
		}
	}
	if len(networks) > 0 {
		out["clients"] = frame.Map{strings.ToLower(action): networks}
	} else if action == "Allow" {
		out["clients"] = frame.Map{"deny": []string{"0.0.0.0/0", "::/0"}}
	}
}

func (c conversion) external(f frame.Field, r *frame.Route) {
	server, headers := f.Key("http"), f.Key("headersToExtAuth").Texts()
	filter := &gatewayv1.HTTPExternalAuthFilter{ExternalAuthProtocol: "HTTP", HTTPAuthConfig: &gatewayv1.HTTPAuthConfig{
		Path: server.Key("path").Text(), AllowedRequestHeaders: headers, AllowedResponseHeaders: server.Key("headersToBackend").Texts(),
	}}
	if !server.Exists() {
		server, filter = f.Key("grpc"), &gatewayv1.HTTPExternalAuthFilter{ExternalAuthProtocol: "GRPC", GRPCAuthConfig: &gatewayv1.GRPCAuthConfig{AllowedRequestHeaders: headers}}
	}
	if f.Key("failOpen").Bool() {
		f.Key("failOpen").Differs("requests fail while the server does not answer")
	}
	ref := append(server.Key("backendRefs").Items(), server.Key("backendRef"))[0]
	if ref.Key("group").Use(); cmp.Or(ref.Key("kind").Text(), "Service") != "Service" || !ref.Exists() {
		f.Close("its server is not a Service")
		return
	}
	filter.BackendRef = c.Backend(cmp.Or(ref.Key("namespace").Text(), f.Object().Namespace), ref.Key("name").Text(), ref.Key("port").Int()).BackendObjectReference
	for _, rule := range r.Rules {
		rule.Filters = append([]gatewayv1.HTTPRouteFilter{{Type: gatewayv1.HTTPRouteFilterExternalAuth, ExternalAuth: filter}}, rule.Filters...)
	}
}
