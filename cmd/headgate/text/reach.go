package text

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"headgate/gateway/reach"
)

// Reach prints the output of `headgate reach`. The gateway runs outside the Kubernetes cluster, so it chooses a method (a "way") to
// reach the pods of each node, such as a kernel route or a NodePort, and tests it with probes. The output has three tables: the nodes,
// the endpoints of each Service, and the probe results of each Service.
func Reach(w io.Writer, r reach.Report) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintf(t, "mode: %s\n", r.Mode)
	// If most nodes become unreachable at once, the fault is probably on this host. The endpoints are then frozen instead of removed.
	if r.Frozen != "" {
		fmt.Fprintf(t, "FROZEN: %s; their endpoints are kept, and this host is graded down\n", r.Frozen)
	}
	for _, note := range r.Notes {
		fmt.Fprintf(t, "note: %s\n", note)
	}
	for _, route := range r.Leftovers {
		fmt.Fprintf(t, "removed once it is drained: %s\n", podRoute(reach.RouteState{Route: route}))
	}
	if len(r.Nodes) > 0 {
		fmt.Fprintln(t, "\nNODE\tFAMILY\tMETHOD\tSTATE\tWHY")
	}
	for _, n := range r.Nodes {
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\n", n.Node, cmp.Or(n.Family, "-"), n.Way, n.State, n.Why)
		for _, route := range n.Routes {
			fmt.Fprintf(t, "\t\t\t\troute: %s\n", podRoute(route))
		}
		probeRound(t, "probes", n.Probes)
		probeRound(t, "NodePort probes", n.NodePortProbes)
	}
	if len(r.Services) > 0 {
		fmt.Fprintln(t, "\nSERVICE\tMODE\tENDPOINT\tNODE\tMETHOD\tSTATE")
	}
	for _, s := range r.Services {
		reachOfService(t, s)
	}
	serviceVerdicts(t, r.Services)
	if err := t.Flush(); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	return nil
}

// printServiceVerdicts prints the probe results of each Service. The header is printed with the first row, so an empty table is omitted.
func serviceVerdicts(w io.Writer, services []reach.ServiceReport) {
	header := "\nSERVICE\tPROBED FROM\tRESULT\n"
	for _, s := range services {
		for _, v := range s.Verdicts {
			result := string(v.State)
			if v.Advice != "" {
				result += ": " + v.Advice
			} else if v.State == reach.ServiceRefusing {
				result += ": the pods are reached, but nothing listens on the port; check targetPort"
			}
			fmt.Fprintf(w, "%s%s\t%s\t%s\n", header, s.Upstream, v.Source, result)
			header = ""
		}
	}
}

// formatPodRoute formats a kernel route to pods in the style of `ip route`.
func podRoute(s reach.RouteState) string {
	r := s.Route
	line := fmt.Sprintf("%s via %s dev %s src %s", r.To, r.Via, r.Interface, r.Source)
	if r.Tunnel.VNI != 0 {
		line += fmt.Sprintf(" (VXLAN %d, port %d)", r.Tunnel.VNI, r.Tunnel.Port)
	}
	if s.Error != "" {
		line += " is MISSING: " + s.Error
	}
	return line
}

// printProbeResults prints the results of a node's probes in the last column of the node table.
func probeRound(w io.Writer, title string, attempts []reach.Attempt) {
	var results []string
	for _, a := range attempts {
		results = append(results, fmt.Sprintf("%s %s", a.Target, a.Outcome))
	}
	if len(results) > 0 {
		fmt.Fprintf(w, "\t\t\t\t%s: %s\n", title, strings.Join(results, ", "))
	}
}

func reachOfService(w io.Writer, s reach.ServiceReport) {
	if len(s.Peers) == 0 && s.Cluster != "" {
		fmt.Fprintf(w, "%s\t%s\t-\t-\t-\tno endpoints in cluster %s\n", s.Upstream, s.Mode, s.Cluster)
	} else if len(s.Peers) == 0 {
		fmt.Fprintf(w, "%s\t%s\t-\t-\t-\tno endpoints: 503\n", s.Upstream, s.Mode)
	}
	for _, p := range s.Peers {
		state := string(p.State)
		if p.State == reach.Up && (p.Way == reach.WayDirect || p.Way == reach.WayService) {
			state = "not probed"
		} else if p.State == reach.Up { // the state describes the network; the pod itself may still refuse connections
			state = "node reachable"
		}
		if p.Draining {
			state += ", draining"
		}
		if s.Unreachable {
			state += ", kept because no other is left"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", s.Upstream, s.Mode, p.Address, cmp.Or(p.Node, "-"), p.Way, state)
	}
	if !s.Unreachable {
		for _, node := range s.Unreached {
			fmt.Fprintf(w, "%s\t%s\t-\t%s\t%s\tits pods are left out\n", s.Upstream, s.Mode, node, reach.WayNone)
		}
	}
}
