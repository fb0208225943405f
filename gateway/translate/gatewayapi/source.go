// Package gatewayapi turns the objects of Gateway API into claims, and computes their status. Which listeners a route attaches to,
// and which references it may follow, depends on other objects: each evaluation records what it reads, and runs again only when
// some of that changes. Of earlier snapshots, only the last valid rules of routes count.
package gatewayapi

import (
	"cmp"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// The kinds of Gateway API.
const (
	KindGatewayClass     = "GatewayClass"
	KindGateway          = "Gateway"
	KindListenerSet      = "ListenerSet"
	KindHTTPRoute        = "HTTPRoute"
	KindGRPCRoute        = "GRPCRoute"
	KindTLSRoute         = "TLSRoute"
	KindTCPRoute         = "TCPRoute"
	KindUDPRoute         = "UDPRoute"
	KindReferenceGrant   = "ReferenceGrant"
	KindBackendTLSPolicy = "BackendTLSPolicy"
)

const (
	kindService   = "Service"
	kindSecret    = "Secret"
	kindConfigMap = "ConfigMap"
	kindNamespace = "Namespace"
)

// Source is the claim.Source of all kinds of Gateway API.
type Source struct {
	// ControllerNames are the values of spec.controllerName that make a GatewayClass ours.
	ControllerNames []string `json:"ControllerNames"`
	// AnnotationPrefix is that of Ingresses, whose access control closes a route that has it; "" means annotations.DefaultPrefix.
	AnnotationPrefix string `json:"AnnotationPrefix,omitempty"`
	// IgnoreForeign serves routes although other products restrict access to them.
	IgnoreForeign bool       `json:"IgnoreForeign,omitempty"`
	ACME          claim.ACME `json:"ACME,omitzero"`
	// Adopted are the Gateways of other controllers that are served, too.
	Adopted []Adopted `json:"Adopted,omitempty"`
	// Mappings attach policies to objects that do not name them.
	Mappings foreign.Mappings `json:"Mappings,omitzero"`
}

// Kind implements claim.Source.
func (Source) Kind() string { return KindGateway }

// NewReader implements claim.Source.
func (s Source) NewReader() claim.Reader { return newReader(s) }

// value returns an optional field, or the default of its CRD.
func value[T any](field *T, otherwise T) T {
	if field == nil {
		return otherwise
	}
	return *field
}

// named returns the key of the object that a reference in a namespace leads to.
func named[N, O ~string](from string, namespace *N, name O) snapshot.Key {
	return snapshot.Key{Namespace: safeName(cmp.Or(string(value(namespace, "")), from)), Name: safeName(name)}
}

// safeName quotes a name that no object can have. A reference may hold any text, and messages repeat it.
func safeName[T ~string](name T) string {
	if len(validation.IsDNS1123Subdomain(string(name))) > 0 {
		return problem.Quote(string(name))
	}
	return string(name)
}

// impossible reports whether safeName has quoted a part of a key.
func impossible(key snapshot.Key) bool {
	return strings.HasPrefix(key.Namespace, `"`) || strings.HasPrefix(key.Name, `"`)
}

func keyOf(kind string, key snapshot.Key) claim.Key { return claim.Key{Kind: kind, Key: key} }

// byAge is the order of precedence of Gateway API: the oldest first, then by "namespace/name".
func byAge(a, b *snapshot.Meta) int {
	if order := a.Created.Compare(b.Created); order != 0 {
		return order
	}
	return cmp.Compare(a.String(), b.String())
}
