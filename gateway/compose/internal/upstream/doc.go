// Package upstream is the stage that turns Services and their endpoints into upstreams: a list of peers, and how to balance over them.
//
// Routes and streams only name an upstream, with a Ref, and call Use and Release. Build then fills in the peers. That is why a changed
// endpoint, the most frequent change in a cluster, builds one upstream again and no host.
package upstream
