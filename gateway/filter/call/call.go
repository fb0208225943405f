// Package call has the code that filters share to send their own requests to a Gateway API backend, such as a mirror or an
// authentication server.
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

// Call says which backend gets to see a request, and how far that has been changed by then.
type Call struct {
	To Target `json:"to"`
	// After is how many edits of the request's headers come first.
	After int `json:"after"`
	// Path is nil for the path of the client.
	Path   *rewrite.Path `json:"path,omitzero"`
	Callee claim.Callee  `json:"-"`
}

// Target is a resolved backend. HTTP/1.1 in the clear needs only Upstream.
type Target struct {
	Upstream model.UpstreamID `json:"upstream" show:"plain"`
	Profile  string           `json:"profile,omitzero" show:"plain"`
	HTTP2    *bool            `json:"http2,omitzero"`
	// TLS is the name of a shared delivery.TLS.
	TLS string `json:"tls,omitzero" show:"plain"`
}

// FromRule reads the backendRef of a filter.
func FromRule(r *filter.Rule, ref gatewayv1.BackendObjectReference) Call {
	return Call{Callee: r.Callee(ref)}
}

// Follow puts the call behind other filters.
func (c *Call) Follow(before []model.Filter) {
	edited, _ := model.FilterOf[headers.Request](before)
	c.After += len(edited.List)
	if rewritten, found := model.FilterOf[rewrite.Filter](before); found && c.Path == nil {
		c.Path = &rewritten.Path
	}
}

// Resolve sets To.
func (c *Call) Resolve(env *filter.Env) (err error) {
	if c.To.Upstream, err = env.Backend(c.Callee); err != nil {
		return err
	}
	settings := c.Callee.Settings
	protocol := filter.Or(settings.Proxying, claim.Proxying{}).Protocol
	http2 := c.Callee.HTTP2 || protocol == model.ProtocolGRPC || protocol == model.ProtocolGRPCS
	c.To.TLS = delivery.ShareTLS(env, filter.Or(settings.Delivery, model.Delivery{}).TLS)
	switch {
	case http2 && c.To.TLS != "":
		protocol = model.ProtocolGRPCS
	case http2:
		protocol = model.ProtocolGRPC
	case c.To.TLS != "":
		protocol = model.ProtocolHTTPS
	default:
		return nil
	}
	c.To.Profile = profile(protocol).Name()
	c.To.HTTP2 = &http2
	return nil
}

// Verified returns the Target of an upstream whose certificate must be for a host, which is a name or an address. It must come from ca
// (PEM), or for nil from an authority that this host trusts.
func Verified(env *filter.Env, id model.UpstreamID, host string, ca []byte) Target {
	tls := model.BackendTLS{CA: ca, SystemCA: ca == nil, DNSNames: []string{host}}
	if _, err := netip.ParseAddr(host); err != nil {
		tls.ServerName = model.HostName(host)
	}
	return Target{Upstream: id, Profile: VerifiedProfile().Name(), TLS: delivery.ShareTLS(env, model.NewBackendTLS(tls))}
}

// Authorities reads the ca of Verified from a ConfigMap. It returns nil if none is named.
func Authorities(env *filter.Env, ref claim.Ref, setting claim.Setting) ([]byte, error) {
	const key = "ca.crt"
	if ref.Name == "" {
		return nil, nil
	}
	found, err := env.ConfigMap(ref, setting)
	if err != nil {
		return nil, err
	}
	bundle, err := pki.Authorities([]byte(found.Data[key]))
	if err != nil {
		return nil, env.RefuseConfigMap(found.Key, setting, fmt.Sprintf("its key %s must hold the certificates of authorities as PEM: %v", key, err))
	}
	return bundle, nil
}

// VerifiedProfile is the one of Verified.
func VerifiedProfile() model.Profile { return profile(model.ProtocolHTTPS) }

// Profiles are those through which nginx passes on the calls that need HTTP/2 or TLS.
func Profiles() []model.Profile {
	return []model.Profile{profile(model.ProtocolGRPC), profile(model.ProtocolHTTPS), profile(model.ProtocolGRPCS)}
}

func profile(p model.Protocol) model.Profile {
	const headKiB = 32 // authentication servers answer with large cookies and tokens
	return model.Profile{Calls: true, Protocol: p, Supervised: p != model.ProtocolGRPC, RequestUnbuffered: true, BodyClass: model.BodyUnlimited, BufferSize: headKiB}
}

// Describe begins each setting with the name of the filter.
func (c Call) Describe(name string) filter.Settings {
	return filter.Settings{}.
		Add(name+".backendRef", string(c.To.Upstream), "").
		Derived(name+" speaks", filter.Either(filter.Or(c.To.HTTP2, false), "HTTP/2", "HTTP/1.1")).
		Derived(name+" has BackendTLSPolicy", cmp.Or(c.To.TLS, "none")).
		Derived(name+" follows header changes", filter.Number(c.After, "0")).
		Derived(name+" gets path", c.Path.String())
}
