package ingress

import (
	"fmt"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// The annotations that are named outside of gateway/annotations.
const (
	useRegex       = "use-regex"
	rewriteTarget  = "rewrite-target"
	upstreamVhost  = "upstream-vhost"
	proxySSLSecret = "proxy-ssl-secret" //nolint:gosec // a name
	proxySSLVerify = "proxy-ssl-verify"
	authTLSSecret  = "auth-tls-secret" //nolint:gosec // a name
	authTLSMatchCN = "auth-tls-match-cn"
)

// object implements claim.Object: it names the fields of an Ingress.
type object struct {
	src    *snapshot.Ingress
	prefix string // of annotations, with "/"
}

// ingressOf returns the Ingress behind a claim that this package made.
func ingressOf(c *claim.Claim) *snapshot.Ingress { return c.Object.(object).src }

func (object) Plural() string { return "Ingresses" }

func (object) RulesField() string { return "spec.rules" }

func (object) PathFields(at claim.Position) claim.PathFields {
	whole, backend := pathField(at), backendField(at)
	fields := claim.PathFields{Whole: whole, Match: whole + ".path", Service: backend + ".service.name", Port: backend + ".service.port"}
	if at.IsFallback() {
		fields.Match = whole
	}
	return fields
}

func (object) TLSFields(index int) claim.TLSFields {
	whole := fmt.Sprintf("spec.tls[%d]", index)
	return claim.TLSFields{Whole: whole, Secret: whole + ".secretName"}
}

func (o object) Setting(id claim.SettingID) claim.Setting {
	var name string
	switch id {
	case claim.SettingAlias:
		name = "server-alias"
	case claim.SettingRedirectAlias:
		name = "from-to-www-redirect"
	case claim.SettingRoot:
		name = "app-root"
	case claim.SettingResponseHeaders:
		name = "custom-headers"
	case claim.SettingFastCGIParams:
		name = "fastcgi-params-configmap"
	case claim.SettingErrorStatuses:
		name = "custom-http-errors"
	case claim.SettingErrorService:
		name = "default-backend"
	case claim.SettingPeerHost:
		name = upstreamVhost
	case claim.SettingAuthURL:
		name = "auth-url"
	case claim.SettingAuthHeaders:
		name = "auth-proxy-set-headers"
	case claim.SettingAuthSecret:
		name = "auth-secret"
	case claim.SettingBandwidth:
		name = "limit-rate"
	case claim.SettingPeerSecret:
		name = proxySSLSecret
	case claim.SettingPeerVerify:
		name = proxySSLVerify
	case claim.SettingClientCertificates:
		name = authTLSSecret
	case claim.SettingPassthrough:
		name = "ssl-passthrough"
	case claim.SettingCiphers:
		name = "ssl-ciphers"
	case claim.SettingCipherOrder:
		name = "ssl-prefer-server-ciphers"
	case claim.SettingCanaryPattern:
		name = "canary-by-header-pattern"
	case claim.SettingFirewall:
		name = "enable-modsecurity"
	case claim.SettingMirror:
		name = "mirror-target"
	}
	return claim.Setting{Name: name, Title: "annotation " + o.prefix + name, Field: annotations.Field(o.prefix + name)}
}

func pathField(at claim.Position) string {
	if at.IsFallback() {
		return "spec.defaultBackend"
	}
	return fmt.Sprintf("spec.rules[%d].http.paths[%d]", at.Rule, at.Index)
}

func backendField(at claim.Position) string {
	if at.IsFallback() {
		return pathField(at)
	}
	return pathField(at) + ".backend"
}
