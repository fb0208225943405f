package ingress

import (
	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// Restrictions implements claim.Restricter: they are those of an Ingress without annotations.
func (s Source) Restrictions() claim.Restrictions {
	in := s.NewReader().(*reader).newParser(&snapshot.Ingress{})
	in.readFilters()
	return claim.Restrictions{Clients: in.Clients, Checks: in.filters.Checks, Guards: in.Guards, Withheld: in.Withheld}
}
