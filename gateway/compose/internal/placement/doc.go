// Package placement decides where Gateways and LoadBalancer Services listen. It is one stage in building the proxy's configuration.
//
// AllocateAddresses hands out the addresses of the pools. PlaceListeners gives each listener its ports and certificates. If two listeners
// want the same port or hostname, the older Gateway wins. The package also keeps headgate's own addresses from being used as backends.
package placement
