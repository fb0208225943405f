package ingress

import (
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// Restrictions returns the access restrictions that the administrator has configured for all Ingresses of a class, such as a global
// IP allow-list or global authentication. It finds them by parsing an empty Ingress, to which only the defaults apply.
// It implements claim.Restricter.
func (s Source) Restrictions(class model.ClassName) claim.Restrictions {
	defaults := &s
	for _, listed := range s.Classes {
		if listed.Name == string(class) && listed.Defaults != nil {
			defaults = listed.Defaults
		}
	}
	parsed := defaults.newReader().newParser(&snapshot.Ingress{})
	parsed.readFilters()
	// Clients is the IP allow-list, Checks are the filters that restrict access, and Guards is a fingerprint of the checks.
	// Withheld is set if the settings cannot be enforced, and says why requests must fail closed.
	return claim.Restrictions{Clients: parsed.Clients, Checks: parsed.filters.Checks, Guards: parsed.Guards, Withheld: parsed.Withheld}
}
