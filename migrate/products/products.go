// Package products lists the gateways that `headgate migrate` converts from.
package products

import (
	"headgate/migrate/contour"
	"headgate/migrate/envoygateway"
	"headgate/migrate/framework"
	"headgate/migrate/kong"
	"headgate/migrate/nginxinc"
	"headgate/migrate/traefik"
)

// All is the only list of them. The commands and the tables of the documentation follow from it. Ingresses that name no class go to
// the first product that is found.
func All() []framework.Product {
	return []framework.Product{envoygateway.Product(), traefik.Product(), contour.Product(), nginxinc.Product(), kong.Product()}
}
