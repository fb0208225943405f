// Package placement decides where Gateways and LoadBalancer Services listen. It is one stage in building the proxy's configuration.
//
// AllocateAddresses hands out the addresses of the pools. PlaceListeners gives each listener its ports and certificates; when two
// want the same port or host name, the older Gateway wins. The package also keeps the gateway's own addresses from becoming backends.
package placement
