package routing

import (
	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/snapshot"
)

// balancingChoice says how the paths of one Ingress or route balance requests to one Service.
type balancingChoice struct {
	Variant string // names a separate upstream with the object's settings; "" means the Service's own upstream
	Cookie  bool   // there is a sticky cookie, whose Path attribute is the rule's path
}

type choiceKey struct {
	overrides *claim.Balancing
	service   snapshot.Key
}

// ChooseBalancing determines whether an object's annotations override the balancing settings of a Service. The result is cached.
func (h *Builder) ChooseBalancing(overrides *claim.Balancing, service *snapshot.Service) balancingChoice {
	if overrides == nil {
		return balancingChoice{}
	}
	key := choiceKey{overrides, service.Key}
	c, known := h.choices[key]
	if known {
		return c
	}
	c.Variant, c.Cookie = h.upstreams.VariantFor(service, overrides)
	if c.Variant != "" {
		collection.Store(&h.overlays, c.Variant, overrides) // The upstream stage needs the settings to build the variant.
	}
	collection.Store(&h.choices, key, c)
	return c
}

// WithWrittenPort records the backend's port in the sticky cookie's settings as the user wrote it, for example "http". It returns the
// settings unchanged if the user wrote the Service's port number.
func WithWrittenPort(overrides *claim.Balancing, backend claim.Backend, port uint16) *claim.Balancing {
	if overrides == nil || !overrides.Affinity || backend.PortNumber == port { // Affinity means that there is a sticky cookie.
		return overrides
	}
	named := *overrides
	named.Cookie.Port = backend.Port()
	return &named
}
