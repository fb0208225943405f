// Package reach plans how a gateway host outside the cluster reaches the pods: directly, through an IP route that headgate adds, or
// through a NodePort. It does no I/O; sync/backend/podreach carries out the plan.
//
//   - A DenyList refuses addresses. The author of an EndpointSlice, an ExternalName Service or a Node must not be able to point
//     the gateway at itself or at the API server.
//   - A Planner takes the nodes, the backends, the host's network and the probe results. It returns the routes to install,
//     the probes to run, and a Table of the reachable pods and nodes.
//   - Table.Choose picks the load-balancing targets of one backend: pods or NodePorts.
//   - A ServiceMonitor decides from probes whether a NetworkPolicy blocks a Service.
//
// docs/design/reaching-pods.md explains the design.
package reach
