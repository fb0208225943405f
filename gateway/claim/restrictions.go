package claim

import "headgate/gateway/model"

// Restrictions are the access control that the administrator has configured for every route. A nil field means none.
type Restrictions struct {
	Clients *model.IPAllowList // the allowed client IPs
	Checks  []model.Filter
	// Guards is a fingerprint of the checks, or "" if there are none.
	Guards string
	// Withheld says why the restrictions cannot be enforced. Routes then fail closed with 503.
	Withheld string
}

// Restricter is a Source whose configuration also restricts the routes on listeners of Gateways.
type Restricter interface {
	// Restrictions returns the restrictions for an Ingress class that has its own addresses. The class "" stands for all other routes.
	Restrictions(class model.ClassName) Restrictions
}
