// Package reach plans how this host reaches the pods: directly, through a route that headgate adds, or through a NodePort. It does no
// I/O; sync/backend/podreach carries out the plan.
//
//   - A List refuses addresses: whoever may write an EndpointSlice, an ExternalName or a Node must not be able to point the edge at
//     itself or at the API server.
//   - A Planner turns nodes, backends, the host's network and the results of probes into the routes and probes that are wanted, and
//     into a Table of what is reachable.
//   - Table.Choose picks the peers of one backend: pods, or NodePorts.
//   - A ServiceJudge decides from probes whether a NetworkPolicy blocks one Service.
//
// docs/design/0008-reaching-pods.md gives the reasons.
package reach
