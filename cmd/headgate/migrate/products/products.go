// Package products lists the gateways that `headgate migrate` converts from.
package products

import (
	"headgate/cmd/headgate/migrate/contour"
	"headgate/cmd/headgate/migrate/envoygateway"
	"headgate/cmd/headgate/migrate/frame"
	"headgate/cmd/headgate/migrate/kong"
	"headgate/cmd/headgate/migrate/nginxinc"
	"headgate/cmd/headgate/migrate/traefik"
)

// All is the only list of them. The commands and the tables of the documentation follow from it. Ingresses that name no class go to
// the first product that is found.
func All() []frame.Product {
	return []frame.Product{envoygateway.Product(), traefik.Product(), contour.Product(), nginxinc.Product(), kong.Product()}
}
