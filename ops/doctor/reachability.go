package doctor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"headgate/api/admin"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble"
	"headgate/sync/assemble/routing"
	"headgate/sync/backend/hostnet"
)

func (r *checker) checkDaemonReachability(ctx context.Context) bool {
	var report reach.Report
	err := admin.Call(ctx, r.Config.RuntimeDir, admin.Request{Path: "/reach"}, &report)
	// The method "direct" is never probed.
	isProbed := func(n reach.NodeReport) bool { return n.Way != reach.WayDirect }
	if err != nil || !slices.ContainsFunc(report.Nodes, isProbed) {
		return false
	}
	r.reportReachability(report)
	return true
}

// reportReachability turns the daemon's report into findings.
func (r *checker) reportReachability(report reach.Report) {
	const detailsCommand = "headgate reach"
	// FreezeReason holds a message if most nodes became unreachable at once, which points to a fault of this host.
	if report.FreezeReason != "" {
		r.fail("%s: their endpoints are kept, and this host's health grade is lowered", report.FreezeReason).
			fix("check the link of this host to the nodes")
	}
	for _, note := range report.Notes {
		r.warn("%s", note).fix(detailsCommand)
	}
	reachableNodes := map[reach.Way][]string{}
	var unreachableNodes, unreachableServices []string
	for _, node := range report.Nodes {
		name := strings.TrimSpace(node.Node + " " + node.Family)
		if node.State == reach.Up {
			reachableNodes[node.Way] = append(reachableNodes[node.Way], name)
		}
		if node.State == reach.Down {
			unreachableNodes = append(unreachableNodes, fmt.Sprintf("%s (%s)", name, node.Why))
		}
	}
	for _, way := range slices.Sorted(maps.Keys(reachableNodes)) {
		r.ok("pods are reached by the method %q on %s", way, joinFirstFew(reachableNodes[way]))
	}
	if len(unreachableNodes) > 0 {
		r.warn("pods are not reached on %s", joinFirstFew(unreachableNodes)).fix(detailsCommand)
	}
	for _, service := range report.Services {
		// Cluster is set only for the Services of an additional cluster, which checkOtherClusters reports.
		if service.Unreachable && service.Cluster == "" {
			unreachableServices = append(unreachableServices, string(service.Upstream))
		}
	}
	if len(unreachableServices) > 0 {
		r.fail("no endpoint answers for %s", joinFirstFew(unreachableServices)).
			fix("open the pod network to this host, or give these Services the type NodePort; headgate reach shows the probes")
	}
	r.reportBlockedServices(report.Services)
	if len(reachableNodes)+len(unreachableNodes) == 0 {
		r.ok("there is no served pod to probe yet")
	}
}

// One policy can affect many Services, so only the first few are listed, and the rest are counted.
func (r *checker) reportBlockedServices(services []reach.ServiceReport) {
	const maxListed = 5
	failing := 0
	for _, service := range services {
		for _, verdict := range service.Verdicts {
			if !verdict.Failing() {
				continue
			}
			failing++
			switch {
			case failing > maxListed:
			case verdict.State == reach.ServiceBlocked:
				r.fail("Service %s is blocked for connections from %s", service.Upstream, verdict.Source).fix(verdict.Advice)
			default:
				r.warn("Service %s does not answer connections from %s", service.Upstream, verdict.Source).fix(verdict.Advice)
			}
		}
	}
	if failing > maxListed {
		r.warn("%d more Services are blocked or do not answer", failing-maxListed).fix("headgate reach")
	}
}

func joinFirstFew(list []string) string {
	const maxListed = 3
	if len(list) <= maxListed {
		return strings.Join(list, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(list[:maxListed], ", "), len(list)-maxListed)
}

// podsToTestDirectly returns the pods that should be reachable even before the daemon runs. It leaves out the pods for which the
// daemon will add a route or use a NodePort, because a failed connection to them would be a false alarm.
func (r *checker) podsToTestDirectly(ctx context.Context, client kubernetes.Interface, pods []pod) (toTest []pod) {
	listCtx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	nodeList, err := client.CoreV1().Nodes().List(listCtx, metav1.ListOptions{ResourceVersion: "0"}) // "0": from the API server's cache
	if err != nil {
		return pods // checkPermissions reports a missing permission to list nodes
	}
	if r.Config.Reach.Mode == model.ReachNodePort {
		r.ok("reach.mode is nodeport: once the daemon runs, headgate reach shows whether the NodePorts answer")
		return nil
	}
	// Run the daemon's route planner to learn which IP routes it would add. This does not change the host's routing table.
	options := routing.BuildOptions(r.Config)
	hostNetwork, err := hostnet.Read(assemble.ReachOptions(r.Config).VIPs)
	if err != nil {
		return pods
	}
	nodeSnapshot := &snapshot.Snapshot{}
	for i := range nodeList.Items {
		nodeSnapshot.Nodes = append(nodeSnapshot.Nodes, snapshot.FromNode(&nodeList.Items[i]))
	}
	planner := reach.NewPlanner()
	planner.Plan(reach.Input{
		Options:  assemble.ReachOptions(r.Config),
		Deny:     reach.NewDenyList(reach.Config{Deny: options.Deny, Allow: options.Allow, VIPs: options.VIPs}),
		Snapshot: nodeSnapshot, Host: hostNetwork,
	})
	var routedNodes []string
	for _, p := range pods {
		daemonWillAddRoute := planner.CanRoute(p.node, p.address.Addr()) // also false if the host has such a route already
		if !daemonWillAddRoute {
			toTest = append(toTest, p)
		} else if !slices.Contains(routedNodes, p.node) {
			routedNodes = append(routedNodes, p.node)
		}
	}
	if len(routedNodes) > 0 {
		r.ok("once the daemon runs, headgate adds the routes that the pods on %s need; headgate reach then shows the probes",
			joinFirstFew(routedNodes))
	}
	return toTest
}
