// Package proxying implements the EdgePolicy block "proxy", which sets the body size limit, timeouts and buffering of any route.
// On an Ingress, annotations offer the same settings.
package proxying

import (
	"cmp"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
)

// Kind describes the filter.
func Kind() filter.Kind {
	return filter.Kind{
		Prototype: Filter{},
		Access:    filter.NeverRestricts,
		Ingress:   recordExplicitAnnotations,
		Policy:    filter.ReadsBlock("proxy", readBlock),
	}
}

// Spec is the block as users write it.
type Spec struct {
	MaxBodySize    string `json:"maxBodySize" doc:"The largest body of a request, such as 100MiB. A larger one gets 413. \"0\" sets no limit."`
	IdleTimeout    string `json:"idleTimeout" syntax:"duration" doc:"How long a pod may go without reading or sending data, for example 1h. After that, the request gets 504 or its connection is closed."`
	BufferRequests *bool  `json:"bufferRequests" doc:"If true, headgate reads the whole request body before it contacts the pod, which is the default for an Ingress. If false, it streams the body, which is the default for a Gateway API route."`
	HeaderBuffer   string `json:"headerBuffer" doc:"The size of the buffer for response headers, for example 64KiB. If the headers are larger, the client gets 502."`
}

func (Spec) Doc() string {
	return "Controls how requests are proxied to the pod. An Ingress annotation for the same setting overrides this block, and so do " +
		"the timeouts of a route's rule."
}

// Filter carries the settings to Fit, which applies them to the route. It is never pushed to the proxy.
type Filter struct {
	Settings claim.Proxying `json:"-"`
}

// The allowed ranges, which match the annotations.
const (
	kib       = 1 << 10
	minHeader = 32 * kib
	maxHeader = 1024 * kib
	maxBody   = 1 << 40             // 1 TiB
	maxIdle   = 24 * 24 * time.Hour // about the longest timeout that nginx's timers support
)

func readBlock(b *filter.Block, spec *Spec) {
	idle := b.Duration(".idleTimeout", spec.IdleTimeout, time.Second, maxIdle)
	header := b.Size(".headerBuffer", spec.HeaderBuffer, minHeader, maxHeader)
	headerKiB := uint16((header + kib - 1) / kib)
	p := claim.Proxying{Send: idle, Read: idle, RequestBuffering: spec.BufferRequests, BufferSize: headerKiB}
	if spec.MaxBodySize != "" {
		p.MaxBody = new(b.Size(".maxBodySize", spec.MaxBodySize, 0, maxBody))
	}
	b.Add(Filter{Settings: p})
}

func (Filter) Kind() string { return "proxy" }

// Describe returns nothing, because the settings are shown as part of the route.
func (Filter) Describe() filter.Settings { return nil }

// SetProxySettings skips every field that is zero or nil, so clearing a field of the policy's settings keeps the route's own value.
func (f Filter) Fit(env *filter.Env) (filter.Filter, error) {
	fromPolicy := f.Settings
	isIngress := !env.Claim.IsGatewayAPI
	switch {
	case env.Route.RespondsItself():
	case isIngress:
		env.SetProxySettings(mergeWithAnnotations(fromPolicy, env.Path.Settings))
	default:
		// A Gateway API route streams request bodies (RequestUnbuffered) unless it has a reason not to: a retry or a filter needs the whole body,
		// or the protocol is gRPC, which ignores the setting. In those cases, ignore the policy's bufferRequests.
		if !env.Route.Profile.RequestUnbuffered {
			fromPolicy.RequestBuffering = nil
		}
		env.SetProxySettings(&fromPolicy)
		setsIdleTimeout := fromPolicy.Read > 0
		env.Route.FixedTimeout = env.Route.FixedTimeout || setsIdleTimeout
	}
	wantsBuffering := f.Settings.RequestBuffering != nil && *f.Settings.RequestBuffering
	if wantsBuffering && !env.Route.Profile.StreamsRequestBody() {
		env.Route.MustBuffer = true
	}
	return nil, nil
}

func mergeWithAnnotations(policy claim.Proxying, ingress *claim.Settings) *claim.Proxying {
	annotated := cmp.Or(ingress.Proxying, &claim.Proxying{})
	policy.Send = cmp.Or(annotated.Send, policy.Send)
	policy.Read = cmp.Or(annotated.Read, policy.Read)
	policy.MaxBody = cmp.Or(annotated.MaxBody, policy.MaxBody)
	// The buffer settings in annotated may come from the administrator's ingressDefaults, which must not override the policy. OwnBuffering and
	// OwnBuffers are set only if the Ingress itself has the annotations. In that case, clear the policy's value, so that the route keeps the
	// value from the annotation.
	if ingress.OwnBuffering {
		policy.RequestBuffering = nil
	}
	if ingress.OwnBuffers {
		policy.BufferSize = 0 // the Ingress's buffer sizes were validated as a set, so change none of them
	}
	return &policy
}

func recordExplicitAnnotations(in *filter.Ingress) {
	if in.Settings.Proxying == nil {
		return
	}
	isSet := func(name string) bool {
		_, set := in.RawAnnotation(name)
		return set
	}
	in.Settings.OwnBuffering = isSet("proxy-request-buffering")
	in.Settings.OwnBuffers = isSet("proxy-buffer-size") || isSet("proxy-buffers-number") || isSet("proxy-busy-buffers-size")
}
