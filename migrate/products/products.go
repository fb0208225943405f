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

// All returns every supported product. The subcommands and the tables in the documentation are generated from this list.
// The order matters: an Ingress without a class is assigned to the first of these products that is found in the input.
func All() []framework.Product {
	return []framework.Product{envoygateway.Product(), traefik.Product(), contour.Product(), nginxinc.Product(), kong.Product()}
}
