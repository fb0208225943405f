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
	"headgate/sync/backend/hostnet"
)

// checkDaemonReachability asks the running daemon whether it can reach the pods on each Kubernetes node, and adds the results to the
// findings of "headgate doctor". It returns false if the daemon does not respond or probes no node. The caller then tests the pods
// itself.
func (r *run) ways(ctx context.Context) bool {
	var report reach.Report
	err := admin.Call(ctx, r.Config.RuntimeDir, admin.Request{Path: "/reach"}, &report)
	// A node's Way is the method by which its pods are reached, such as a route or a NodePort. The method "direct" is never probed.
	if err != nil || !slices.ContainsFunc(report.Nodes, func(n reach.NodeReport) bool { return n.Way != reach.WayDirect }) {
		return false
	}
	r.judgeWays(report)
	return true
}

// reportReachability turns the daemon's report into findings. The first argument of r.warn and r.fail is the suggested fix.
func (r *run) judgeWays(report reach.Report) {
	const look = "headgate reach"
	// Frozen is set if most nodes became unreachable at once, which points to a fault of this host.
	if report.Frozen != "" {
		r.fail("check the link of this host to the nodes", "%s: their endpoints are kept, and this host is graded down", report.Frozen)
	}
	for _, note := range report.Notes {
		r.warn(look, "%s", note)
	}
	working := map[reach.Way][]string{}
	var down, lost []string
	for _, n := range report.Nodes {
		name := strings.TrimSpace(n.Node + " " + n.Family)
		if n.State == reach.Up {
			working[n.Way] = append(working[n.Way], name)
		}
		if n.State == reach.Down {
			down = append(down, fmt.Sprintf("%s (%s)", name, n.Why))
		}
	}
	for _, way := range slices.Sorted(maps.Keys(working)) {
		r.ok("pods are reached by the method %q on %s", way, firstFew(working[way]))
	}
	if len(down) > 0 {
		r.warn(look, "pods are not reached on %s", firstFew(down))
	}
	for _, s := range report.Services {
		if s.Unreachable && s.Cluster == "" { // checkOtherClusters covers the Services of other clusters
			lost = append(lost, string(s.Upstream))
		}
	}
	if len(lost) > 0 {
		r.fail("open the pod network to this host, or give these Services the type NodePort; headgate reach shows the probes",
			"no endpoint answers for %s", firstFew(lost))
	}
	r.judgeServices(report.Services)
	if len(working)+len(down) == 0 {
		r.ok("there is no served pod to probe yet")
	}
}

// reportBlockedServices reports the Services that a NetworkPolicy blocks or may block. One policy can affect many Services, so only
// the first few are listed, and the rest are counted.
func (r *run) judgeServices(services []reach.ServiceReport) {
	const most = 5
	found := 0
	for _, s := range services {
		for _, v := range s.Verdicts {
			if !v.Failing() {
				continue
			}
			found++
			switch {
			case found > most: // only counted, for the summary below
			case v.State == reach.ServiceBlocked:
				r.fail(v.Advice, "Service %s is blocked for connections from %s", s.Upstream, v.Source)
			default:
				r.warn(v.Advice, "Service %s does not answer connections from %s", s.Upstream, v.Source)
			}
		}
	}
	if found > most {
		r.warn("headgate reach", "%d more Services are blocked or do not answer", found-most)
	}
}

// joinFirstFew abbreviates a list, for example to "a, b, c and 2 more".
func firstFew(list []string) string {
	const most = 3
	if len(list) <= most {
		return strings.Join(list, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(list[:most], ", "), len(list)-most)
}

// podsToTestDirectly returns the pods that should be reachable even before the daemon runs. It leaves out the pods for which the
// daemon will add a route or use a NodePort, because a failed connection to them would be a false alarm.
func (r *run) foreseeWays(ctx context.Context, client kubernetes.Interface, pods []pod) (rest []pod) {
	asking, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	list, err := client.CoreV1().Nodes().List(asking, metav1.ListOptions{ResourceVersion: "0"})
	if err != nil {
		return pods // checkPermissions reports a missing permission to list nodes
	}
	if r.Config.Reach.Mode == model.ReachNodePort {
		r.ok("reach.mode is nodeport: once the daemon runs, headgate reach shows whether the NodePorts answer")
		return nil
	}
	// Run the daemon's route planner to learn which routes it would add. This does not change the host's routes.
	o := assemble.Build(r.Config)
	host, err := hostnet.Read(assemble.Reach(r.Config).VIPs)
	if err != nil {
		return pods
	}
	s := &snapshot.Snapshot{}
	for i := range list.Items {
		s.Nodes = append(s.Nodes, snapshot.FromNode(&list.Items[i]))
	}
	planner := reach.NewPlanner()
	planner.Plan(reach.Input{
		Options: assemble.Reach(r.Config), Deny: reach.New(reach.Config{Deny: o.Deny, Allow: o.Allow, VIPs: o.VIPs}), Snapshot: s, Host: host,
	})
	var nodes []string
	for _, p := range pods {
		if !planner.CanRoute(p.node, p.at.Addr()) {
			rest = append(rest, p)
		} else if !slices.Contains(nodes, p.node) {
			nodes = append(nodes, p.node)
		}
	}
	if len(nodes) > 0 {
		r.ok("once it runs, headgate adds the routes that the pods on %s need; headgate reach then shows the probes", firstFew(nodes))
	}
	return rest
}
