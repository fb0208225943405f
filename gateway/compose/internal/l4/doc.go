// Package l4 is the stage that builds streams, which are TCP and UDP ports that are forwarded without looking at HTTP.
//
// Streams come from LoadBalancer Services, the port maps of ingress-nginx, TCPRoutes, UDPRoutes, TLSRoutes and Ingresses with
// ssl-passthrough. They compete for ports, so all are built again when one changes. The package also plans direct server return.
package l4
