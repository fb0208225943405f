// Package proxying implements the EdgePolicy block "proxy": it gives any route the settings that annotations give an Ingress.
package proxying

import (
	"cmp"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
)

// Kind describes the filter.
func Kind() filter.Kind {
	return filter.Kind{Zero: Filter{}, Access: filter.Open, Ingress: noteAnnotations, Policy: filter.ReadsBlock("proxy", read)}
}

// Spec is the block as users write it.
type Spec struct {
	MaxBodySize    string `json:"maxBodySize" doc:"The largest body of a request, such as 100MiB. A larger one gets 413. \"0\" sets no limit."`
	IdleTimeout    string `json:"idleTimeout" doc:"How long a backend may neither read nor send, such as 1h. The request then gets 504, or its connection is closed."`
	BufferRequests *bool  `json:"bufferRequests" doc:"true reads the whole body before a backend is contacted, as an Ingress does by default. false passes it on as it arrives, as a route does."`
	HeaderBuffer   string `json:"headerBuffer" doc:"The memory for the header of a response, such as 64KiB. A larger header gives 502."`
}

// Doc describes the block.
func (Spec) Doc() string {
	return "How requests are passed to the backend. An annotation of an Ingress for the same setting takes precedence, and so do the timeouts of a rule."
}

// Filter is never pushed.
type Filter struct {
	Settings claim.Proxying `json:"-"`
}

// The limits are those of the annotations.
const (
	kib                  = 1 << 10
	minHeader, maxHeader = 32 * kib, 1 << 20
	maxBody              = 1 << 40
	maxIdle              = 24 * 24 * time.Hour
)

func read(b *filter.Block, s *Spec) {
	idle := b.Duration(".idleTimeout", s.IdleTimeout, time.Second, maxIdle)
	header := b.Size(".headerBuffer", s.HeaderBuffer, minHeader, maxHeader)
	p := claim.Proxying{Send: idle, Read: idle, RequestBuffering: s.BufferRequests, BufferSize: uint16((header + kib - 1) / kib)}
	if s.MaxBodySize != "" {
		p.MaxBody = new(b.Size(".maxBodySize", s.MaxBodySize, 0, maxBody))
	}
	b.Add(Filter{p})
}

func (Filter) Kind() string { return "proxy" }

// Describe has nothing to say: the settings are shown as those of the route.
func (Filter) Describe() filter.Settings { return nil }

// Fit applies the settings that the route's own object leaves open.
func (f Filter) Fit(env *filter.Env) (filter.Filter, error) {
	switch p := f.Settings; {
	case env.Route.Elsewhere():
	case !env.Claim.Derived:
		env.Tune(besideAnnotations(p, env.Path.Settings))
	default:
		if !env.Route.Profile.RequestUnbuffered {
			p.RequestBuffering = nil // a retry or a filter needs the whole body, or the protocol has no buffer
		}
		env.Tune(&p)
		env.Route.FixedTimeout = env.Route.FixedTimeout || p.Read > 0
	}
	if asked := f.Settings.RequestBuffering; asked != nil && *asked && !env.Route.Profile.Streams() {
		env.Route.MustBuffer = true
	}
	return nil, nil
}

func besideAnnotations(p claim.Proxying, s *claim.Settings) *claim.Proxying {
	own := cmp.Or(s.Proxying, &claim.Proxying{})
	p.Send = cmp.Or(own.Send, p.Send)
	p.Read = cmp.Or(own.Read, p.Read)
	p.MaxBody = cmp.Or(own.MaxBody, p.MaxBody)
	if s.OwnBuffering {
		p.RequestBuffering = nil
	}
	if s.OwnBuffers {
		p.BufferSize = 0 // the sizes were checked together
	}
	return &p
}

// noteAnnotations tells the annotations of an Ingress from their defaults in ingressDefaults.
func noteAnnotations(in *filter.Ingress) {
	if in.Settings.Proxying == nil {
		return
	}
	written := func(name string) bool { _, set := in.Written(name); return set }
	in.Settings.OwnBuffering = written("proxy-request-buffering")
	in.Settings.OwnBuffers = written("proxy-buffer-size") || written("proxy-buffers-number") || written("proxy-busy-buffers-size")
}
