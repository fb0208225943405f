package ingress

import (
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// Restrictions implements claim.Restricter: they are those of an Ingress without annotations.
func (s Source) Restrictions(class model.ClassName) claim.Restrictions {
	defaults := &s
	for _, listed := range s.Classes {
		if listed.Name == string(class) && listed.Defaults != nil {
			defaults = listed.Defaults
		}
	}
	in := defaults.newReader().newParser(&snapshot.Ingress{})
	in.readFilters()
	return claim.Restrictions{Clients: in.Clients, Checks: in.filters.Checks, Guards: in.Guards, Withheld: in.Withheld}
}
