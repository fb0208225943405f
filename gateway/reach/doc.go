// Package reach decides which addresses requests are sent to, and how this host gets there. It is pure.
//
//   - A List refuses addresses: whoever may write an EndpointSlice, an ExternalName or a Node must not be able to point the edge at
//     itself or at the API server.
//   - A Planner turns nodes, backends, the host's network and the results of probes into the routes and probes that are wanted, and
//     into a Table of what is reachable.
//   - Table.Choose picks the peers of one backend: pods, or NodePorts.
//
// docs/design/0008-reaching-pods.md gives the reasons.
package reach
