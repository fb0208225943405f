package envoygateway

import (
	"slices"
	"strings"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
	"headgate/migrate/report"
)

const (
	trustedCIDRsPath = "clientIPDetection.xForwardedFor.trustedCIDRs"
	trustedHopsPath  = "clientIPDetection.xForwardedFor.numTrustedHops"

	privateNetworks = "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 fc00::/7"
)

func (c conversion) convertClientTraffic(spec framework.Field, t framework.Target) {
	skipTuningFields(spec, "tcpKeepalive http2 connection.bufferLimit connection.maxAcceptPerSocketEvent "+
		"timeout.tcp.tlsHandshakeTimeout timeout.tcp.connectionInspectionTimeout")
	if f := spec.Get("tls.alpnProtocols"); f.Exists() && (!slices.Contains(f.Texts(), "h2") || !slices.Contains(f.Texts(), "http/1.1")) {
		f.Differs("headgate offers both HTTP/2 and HTTP/1.1 for all hostnames")
	}
	if f := spec.Key("http3"); f.Exists() {
		f.Note("HTTP/3 is not converted, so clients use HTTP/2; to offer HTTP/3, run OpenResty and set listeners.http3")
	}
	if f := spec.Get("tls.minVersion"); f.Text() == "1.3" {
		c.RequestSetting(f, "tls.protocols", "TLSv1.3")
	} else if f.Text() == "1.0" || f.Text() == "1.1" {
		f.Differs("headgate requires at least TLS 1.2, unless you change tls.protocols")
	}
	acceptIfValue(spec.Get("tls.maxVersion"), "1.3", "Auto")
	acceptIfValue(spec.Get("path.escapedSlashesAction"), "KeepUnchanged")
	if f := spec.Get("headers.withUnderscoresAction"); f.Peek() == "Allow" {
		c.RequestSetting(f, "headers.underscores", "true")
		f.MarkConverted()
	} else {
		acceptIfValue(f, "DropHeader")
	}
	acceptDefaultRequestSettings(spec, t.Gateway)
	c.convertClientTimeouts(spec.Get("timeout.http"))
	c.convertClientIPDetection(spec)
	if f := spec.Get("tls.clientValidation"); f.Exists() {
		c.convertClientValidation(f, t)
	}
}

func acceptDefaultRequestSettings(spec framework.Field, g *framework.Gateway) {
	for path := range strings.FieldsSeq(
		"http1.enableTrailers http1.preserveHeaderCase headers.enableEnvoyHeaders headers.disableRateLimitHeaders") {
		acceptIfValue(spec.Get(path), false)
	}
	acceptIfValue(spec.Get("headers.requestID"), "PreserveOrGenerate")
	acceptIfValue(spec.Get("headers.preserveXRequestID"), true)
	if f := spec.Get("path.disableMergeSlashes"); f.Peek() == true {
		f.Note("headgate merges repeated slashes to choose the rule, but the pod still gets the path with all slashes")
	}
	for _, header := range spec.Get("headers.earlyRequestHeaders.set").Items() {
		name, _ := header.Key("name").Peek().(string)
		if isRealIP(name, header.Key("value").Peek()) {
			header.MarkConverted()
		}
	}
	// With the header X-Forwarded-Client-Cert, Envoy can tell the backend about the client's certificate. The backend may rely on that if
	// Envoy verifies clients, or always forwards the header. In those cases, leave the field unmarked, so that the routes fail closed.
	verifiesClients := spec.Get("tls.clientValidation").Exists() || g.Spec.TLS != nil
	f := spec.Get("headers.xForwardedClientCert")
	if f.Exists() && !verifiesClients && f.Key("mode").Peek() != "AlwaysForwardOnly" {
		f.Note("this setting is not needed: without client certificates, Envoy only removes this header; " +
			"headgate also removes it, unless the sender is in trustedProxies")
	}
}

// headgate sets X-Real-IP to the client IP anyway.
func isRealIP(name string, value any) bool {
	return strings.EqualFold(name, "X-Real-IP") && value == "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%"
}

func dropRedundantRealIPHeader(rule *framework.Rule) {
	rule.Filters = slices.DeleteFunc(rule.Filters, func(filter gatewayv1.HTTPRouteFilter) bool {
		f := filter.RequestHeaderModifier
		if f == nil {
			return false
		}
		f.Set = slices.DeleteFunc(f.Set, func(h gatewayv1.HTTPHeader) bool { return isRealIP(string(h.Name), h.Value) })
		return len(f.Set)+len(f.Add)+len(f.Remove) == 0
	})
}

func (c conversion) convertClientTimeouts(httpTimeouts framework.Field) {
	c.setTimeout(httpTimeouts.Key("idleTimeout"), longestTimeout, "http.keepAliveTimeout")
	c.setTimeout(httpTimeouts.Key("streamIdleTimeout"), longestTimeout, "upstreams.readTimeout", "upstreams.sendTimeout")
	if f := httpTimeouts.Key("requestHeadersReceivedTimeout"); f.Duration() > 0 {
		c.setTimeout(f, longestTimeout, "http.headerTimeout")
	}
	if f := httpTimeouts.Key("requestReceivedTimeout"); f.Duration() > 0 { // 0 means no limit, which is also headgate's default
		f.Note("in headgate, this timeout limits each pause in a request, not the whole request")
		c.setTimeout(f, time.Hour, "clientBodyTimeout")
	}
}

// longestTimeout is the maximum for most timeouts in headgate.yaml.
const longestTimeout = 24 * 24 * time.Hour

// Envoy's 0 means no limit, and becomes longest.
func (c conversion) setTimeout(f framework.Field, longest time.Duration, keys ...string) {
	if f.Text() == "" {
		return
	}
	const almostOneSecond = time.Second - time.Nanosecond
	d := (f.Duration() + almostOneSecond).Truncate(time.Second)
	if d <= 0 || d > longest {
		d = longest
	}
	for _, key := range keys {
		c.RequestSetting(f, key, string(*framework.Duration(d)))
	}
}

// chooseTrustedProxies returns the value of trustedProxies in headgate.yaml: the networks whose X-Forwarded-For header is trusted. Envoy
// has such a setting for each Gateway, but headgate has only one. So we take the first explicit list of networks that a policy has.
//
// If no policy has a list, a Gateway may still have numTrustedHops: 1, with which Envoy trusts any sender. We then trust the private
// networks, which comes closest, unless that would weaken an IP rule.
func (c conversion) chooseTrustedProxies() []string {
	var withOneHop []*framework.Gateway
	for _, o := range c.Objects("ClientTrafficPolicy") {
		for _, t := range c.Targets(o) {
			if f := o.Key("spec").Get(trustedCIDRsPath); f.Exists() {
				return f.Texts()
			}
			if o.Key("spec").Get(trustedHopsPath).Peek() == 1.0 {
				withOneHop = append(withOneHop, t.Gateway)
			}
		}
	}
	if len(withOneHop) == 0 || c.mayFilterBySourceAddress(withOneHop) {
		return nil
	}
	return strings.Fields(privateNetworks)
}

// mayFilterBySourceAddress reports whether the input may have an IP rule that checks the source address of the connection. Trusting the
// private networks would weaken such a rule, because a client in a private network could pass it with a forged X-Forwarded-For.
// The Gateways in withOneHop have numTrustedHops: 1. They trust that header already, so their rules cannot get weaker.
func (c conversion) mayFilterBySourceAddress(withOneHop []*framework.Gateway) bool {
	if len(c.Products) > 1 {
		return true // Another product is migrated too, and we do not know its rules.
	}
	uses := func(kind, field string) bool {
		return slices.ContainsFunc(c.Objects(kind), func(o *framework.Object) bool {
			objectJSON := report.CompactJSON(o.Peek())
			return strings.Contains(objectJSON, `"`+field+`"`)
		})
	}
	if uses("EnvoyProxy", "loadBalancerSourceRanges") || len(framework.RestrictionsOf(c.configurations).Ranges) > 0 {
		return true
	}
	// An IP rule of a SecurityPolicy checks the source address if its Gateway is not in withOneHop.
	hasOtherGateways := slices.ContainsFunc(c.Gateways(), func(g *framework.Gateway) bool { return !slices.Contains(withOneHop, g) })
	return hasOtherGateways && uses("SecurityPolicy", "clientCIDRs")
}

func (c conversion) convertClientIPDetection(spec framework.Field) {
	choseAllPrivateNetworks := strings.Join(c.trustedProxyCIDRs, " ") == privateNetworks
	for _, f := range detectionsWithoutCIDRs(spec) {
		trustsOneHop := strings.HasSuffix(f.Path(), trustedHopsPath) && f.Peek() == 1.0
		switch {
		case trustsOneHop && choseAllPrivateNetworks:
			f.Note("Envoy trusts X-Forwarded-For from any sender; headgate will trust it from all private addresses, for every route; " +
				"limit trustedProxies to the networks of your proxy")
			c.requestTrustedProxies(f, c.trustedProxyCIDRs)
		case strings.HasSuffix(f.Path(), "Protocol"): // proxyProtocol or enableProxyProtocol
			f.Differs("connections with a PROXY header will fail; " +
				"if all connections have one, set listeners.proxyProtocol and trustedProxies, which does not work on a Gateway's own address")
		default:
			f.Differs("headgate treats the proxy in front of it as the client; " +
				"list that proxy in trustedProxies, and set useForwardedHeaders or listeners.proxyProtocol in headgate.yaml")
		}
	}
	if f := spec.Get(trustedCIDRsPath); f.Exists() {
		networks := f.Texts()
		f.Note("a proxy inside the cluster may connect to headgate from the address of its node; if so, add the nodes to trustedProxies")
		c.requestTrustedProxies(f, networks)
	}
}

func (c conversion) requestTrustedProxies(from framework.Field, networks []string) {
	c.RequestSetting(from, "trustedProxies", networks...)
	c.RequestSetting(from, "useForwardedHeaders", "true")
}

func detectionsWithoutCIDRs(spec framework.Field) (all []framework.Field) {
	for _, path := range []string{trustedHopsPath, "clientIPDetection.customHeader", "proxyProtocol", "enableProxyProtocol"} {
		f := spec.Get(path)
		isDisabled := f.Peek() == false || f.Peek() == 0.0
		if isDisabled {
			f.MarkConverted()
		} else if f.Exists() {
			all = append(all, f)
		}
	}
	return all
}

// clientIPMayDiffer reports whether headgate and Envoy may disagree about the client IP of a request to this Gateway. They agree only if
// both trust the same proxy networks, or both trust no proxy.
func (c conversion) clientIPMayDiffer(g *framework.Gateway) bool {
	listsSameNetworks := false
	for _, f := range g.From {
		if f.Object().Kind != "ClientTrafficPolicy" {
			continue
		}
		gatewayCIDRs := f.Key("spec").Get(trustedCIDRsPath).Texts()
		trustsOtherNetworks := gatewayCIDRs != nil && !slices.Equal(gatewayCIDRs, c.trustedProxyCIDRs)
		usesOtherDetection := len(detectionsWithoutCIDRs(f.Key("spec"))) > 0
		if usesOtherDetection || trustsOtherNetworks {
			return true
		}
		listsSameNetworks = listsSameNetworks || gatewayCIDRs != nil
	}
	// No policy of this Gateway differs from headgate's list. But if the Gateway lists no networks at all, Envoy trusts no proxy on it, while
	// headgate may trust some for the sake of another Gateway.
	return !listsSameNetworks && c.trustedProxyCIDRs != nil
}

func convertLateHeaders(f framework.Field, rule *framework.Rule) {
	for _, name := range f.Key("remove").Texts() {
		framework.SetHeader(rule.ResponseHeaders(), name, "")
	}
	for _, header := range f.Key("set").Items() {
		framework.SetHeader(rule.ResponseHeaders(), header.Key("name").Text(), header.Key("value").Text())
	}
	for _, header := range f.Key("add").Items() {
		filter := rule.ResponseHeaders()
		filter.Add = append(filter.Add, gatewayv1.HTTPHeader{
			Name: gatewayv1.HTTPHeaderName(header.Key("name").Text()), Value: header.Key("value").Text(),
		})
	}
}
