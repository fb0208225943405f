// Package upstream is the build stage that turns Services and EndpointSlices into upstreams. An upstream is a list of addresses to
// send traffic to (peers), with its load-balancing settings.
//
// HTTP routes and TCP or UDP streams refer to an upstream only by a Ref, such as port 80 of the Service shop/web. They register that
// reference with Use, and drop it with Release. Build then fills in the peers. A changed endpoint, the most frequent change in a
// cluster, therefore rebuilds one upstream and no virtual host.
package upstream
