// Package call has the code that filters share to send their own requests to a Gateway API backend, such as a mirror or an
// authentication server.
//
// A call that needs HTTP/2 or TLS is forwarded through a "profile": a set of proxy directives with its own location in nginx.conf.
package call

import (
	"cmp"
	"fmt"
	"net/netip"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/delivery"
	"headgate/gateway/filter/headers"
	"headgate/gateway/filter/rewrite"
	"headgate/gateway/model"
	"headgate/gateway/pki"
)

// Call describes a request that a filter sends to another backend. It is a copy of the client's request,
// including the changes that the rule's earlier filters have made.
type Call struct {
	To Target `json:"to"`
	// After is the number of the route's request header edits that are applied before this call. The later edits do not affect the call.
	After int `json:"after"`
	// Path is the rewritten path, or nil to use the client's path.
	Path   *rewrite.Path `json:"path,omitzero"`
	Callee claim.Callee  `json:"-"` // the backend before it is resolved
}

// Target is a resolved backend. For HTTP/1.1 without TLS, only Upstream is set.
type Target struct {
	Upstream model.UpstreamID `json:"upstream" show:"plain"`
	Profile  string           `json:"profile,omitzero" show:"plain"` // names the nginx location that forwards the call
	HTTP2    *bool            `json:"http2,omitzero"`
	// TLS is the name under which the backend's TLS settings are pushed to the proxy.
	TLS string `json:"tls,omitzero" show:"plain"`
}

// FromRule reads the backendRef of a filter.
func FromRule(r *filter.Rule, ref gatewayv1.BackendObjectReference) Call {
	return Call{Callee: r.Callee(ref)}
}

func (c *Call) ApplyEarlierFilters(before []model.Filter) {
	edited, _ := model.FilterOf[headers.Request](before)
	c.After += len(edited.List)
	if rewritten, found := model.FilterOf[rewrite.Filter](before); found && c.Path == nil {
		c.Path = &rewritten.Path
	}
}

func (c *Call) Resolve(env *filter.Env) (err error) {
	c.To.Upstream, err = env.Backend(c.Callee)
	if err != nil {
		return err
	}
	settings := c.Callee.Settings
	var declared model.Protocol
	if settings.Proxying != nil {
		declared = settings.Proxying.Protocol
	}
	http2 := c.Callee.HTTP2 || declared == model.ProtocolGRPC || declared == model.ProtocolGRPCS
	backendTLS := filter.ValueOr(settings.Delivery, model.Delivery{}).TLS
	c.To.TLS = delivery.ShareTLS(env, backendTLS)
	// nginx speaks HTTP/2 to backends only through its gRPC module, so the gRPC protocols stand for any HTTP/2.
	usesTLS := c.To.TLS != ""
	var protocol model.Protocol
	switch {
	case http2 && usesTLS:
		protocol = model.ProtocolGRPCS
	case http2:
		protocol = model.ProtocolGRPC
	case usesTLS:
		protocol = model.ProtocolHTTPS
	default:
		return nil // cleartext HTTP/1.1 needs no profile
	}
	c.To.Profile = profile(protocol).Name()
	c.To.HTTP2 = &http2
	return nil
}

// VerifiedTLSTarget returns a Target that connects over TLS and verifies that the certificate is valid for host, a DNS name or IP address.
// The certificate must be issued by ca (PEM), or by one of the system's CAs if ca is nil.
func VerifiedTLSTarget(env *filter.Env, id model.UpstreamID, host string, ca []byte) Target {
	tls := model.BackendTLS{CA: ca, SystemCA: ca == nil, DNSNames: []string{host}}
	if _, err := netip.ParseAddr(host); err != nil { // SNI must not be an IP address
		tls.ServerName = model.HostName(host)
	}
	return Target{Upstream: id, Profile: VerifiedProfile().Name(), TLS: delivery.ShareTLS(env, model.NewBackendTLS(tls))}
}

// ReadCABundle reads the CA certificates for VerifiedTLSTarget from a ConfigMap's key ca.crt. It returns nil if ref is empty.
func ReadCABundle(env *filter.Env, ref claim.Ref, setting claim.Setting) ([]byte, error) {
	const key = "ca.crt"
	if ref.Name == "" {
		return nil, nil
	}
	found, err := env.ConfigMap(ref, setting)
	if err != nil {
		return nil, err
	}
	bundle, err := pki.ParseCABundle([]byte(found.Data[key]))
	if err != nil {
		return nil, env.RefuseConfigMap(found.Key, setting,
			fmt.Sprintf("its key %s must hold the certificates of authorities as PEM: %v", key, err))
	}
	env.DependOn(model.TLSDependency{Kind: model.BackendCA, Object: "ConfigMap " + found.Key.String(), Validity: pki.LastCA(bundle)})
	return bundle, nil
}

// VerifiedProfile returns the profile that the targets from VerifiedTLSTarget use.
func VerifiedProfile() model.Profile { return profile(model.ProtocolHTTPS) }

// Profiles returns the profiles through which nginx forwards calls that need HTTP/2 or TLS.
func Profiles() []model.Profile {
	return []model.Profile{profile(model.ProtocolGRPC), profile(model.ProtocolHTTPS), profile(model.ProtocolGRPCS)}
}

func profile(p model.Protocol) model.Profile {
	const headerBufferKiB = 32 // authentication servers answer with large cookies and tokens
	return model.Profile{
		Calls:    true,
		Protocol: p,
		// Supervised lets Lua code apply the TLS settings. ProtocolGRPC stands for cleartext HTTP/2, which has none.
		Supervised:        p != model.ProtocolGRPC,
		RequestUnbuffered: true,
		BodyClass:         model.BodyUnlimited,
		BufferSize:        headerBufferKiB,
	}
}

func (c Call) Describe(name string) filter.Settings {
	httpVersion := "HTTP/1.1"
	if c.To.HTTP2 != nil && *c.To.HTTP2 {
		httpVersion = "HTTP/2"
	}
	return filter.Settings{}.
		Add(name+".backendRef", string(c.To.Upstream)).
		AddComputed(name+" speaks", httpVersion).
		AddComputed(name+" has BackendTLSPolicy", cmp.Or(c.To.TLS, "none")).
		AddComputed(name+" follows header changes", filter.Number(c.After, "0")).
		AddComputed(name+" gets path", c.Path.String())
}
