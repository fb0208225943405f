package routing

import (
	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/snapshot"
)

// choice is what the paths of one object to one service have in common.
type choice struct {
	Variant string // name, or ""
	Cookie  bool   // a sticky cookie whose path is that of the rule
}

type choiceKey struct {
	over    *claim.Balancing
	service snapshot.Key
}

// ChooseBalancing finds out whether the object changes how the service is balanced.
func (h *Builder) ChooseBalancing(over *claim.Balancing, service *snapshot.Service) choice {
	if over == nil {
		return choice{}
	}
	key := choiceKey{over, service.Key}
	c, known := h.choices[key]
	if known {
		return c
	}
	c.Variant, c.Cookie = h.upstreams.VariantFor(service, over)
	if c.Variant != "" {
		collection.Store(&h.overlays, c.Variant, over)
	}
	collection.Store(&h.choices, key, c)
	return c
}

// WithWrittenPort notes in a sticky cookie how the backend names its port, unless it does so by its number.
func WithWrittenPort(over *claim.Balancing, backend claim.Backend, port uint16) *claim.Balancing {
	if over == nil || !over.Affinity || backend.PortNumber == port {
		return over
	}
	named := *over
	named.Cookie.Port = backend.Port()
	return &named
}
