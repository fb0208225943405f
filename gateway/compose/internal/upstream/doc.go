// Package upstream is the build stage that turns Services and EndpointSlices into upstreams. An upstream is a list of addresses to
// send traffic to (peers), with its load-balancing settings.
//
// Routes and streams refer to an upstream only by a Ref, and call Use and Release. Build then fills in the peers. A changed endpoint,
// the most frequent change in a cluster, therefore rebuilds one upstream and no host.
package upstream
