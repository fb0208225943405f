package ingress

import (
	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// Restrictions implements claim.Restricter: they are those of an Ingress without annotations.
func (s Source) Restrictions() claim.Restrictions {
	in := s.NewReader().(*reader).newParser(&snapshot.Ingress{})
	in.readFilters()
	r := claim.Restrictions{Clients: in.Clients, Auth: in.filters.Auth, Firewall: in.filters.Firewall, Guards: in.Guards, Withheld: in.Withheld}
	if rules := in.filters.Rules; rules != nil && rules.Restricts {
		r.Rules = rules
	}
	return r
}
