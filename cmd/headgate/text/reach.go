package text

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"headgate/gateway/reach"
)

// Reach prints the output of `headgate reach`.
func Reach(w io.Writer, report reach.Report) error {
	table := tabwriter.NewWriter(w, 0, 0, columnGap, ' ', 0)
	fmt.Fprintf(table, "mode: %s\n", report.Mode)
	if report.FreezeReason != "" {
		fmt.Fprintf(table, "FROZEN: %s; their endpoints stay in use, and this host's health grade is lowered\n", report.FreezeReason)
	}
	for _, note := range report.Notes {
		fmt.Fprintf(table, "note: %s\n", note)
	}
	for _, route := range report.DrainingRoutes {
		fmt.Fprintf(table, "this route will be removed when it has drained: %s\n", formatPodRoute(reach.RouteState{Route: route}))
	}
	if len(report.Nodes) > 0 {
		fmt.Fprintln(table, "\nNODE\tFAMILY\tMETHOD\tSTATE\tWHY")
	}
	for _, n := range report.Nodes {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", n.Node, cmp.Or(n.Family, "-"), n.Way, n.State, n.Why)
		for _, route := range n.Routes {
			fmt.Fprintf(table, "\t\t\t\troute: %s\n", formatPodRoute(route))
		}
		printProbeResults(table, "probes", n.Probes)
		printProbeResults(table, "NodePort probes", n.NodePortProbes)
	}
	if len(report.Services) > 0 {
		fmt.Fprintln(table, "\nSERVICE\tMODE\tENDPOINT\tNODE\tMETHOD\tSTATE")
	}
	for _, s := range report.Services {
		printServiceEndpoints(table, s)
	}
	printServiceVerdicts(table, report.Services)
	if err := table.Flush(); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	return nil
}

func printServiceVerdicts(w io.Writer, services []reach.ServiceReport) {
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

func formatPodRoute(s reach.RouteState) string {
	r := s.Route
	line := fmt.Sprintf("%s via %s dev %s src %s", r.To, r.Via, r.Interface, r.Source)
	if r.Tunnel.VNI != 0 { // a VXLAN network ID means that the route uses a tunnel
		line += fmt.Sprintf(" (VXLAN %d, port %d)", r.Tunnel.VNI, r.Tunnel.Port)
	}
	if s.Error != "" {
		line += " is MISSING: " + s.Error
	}
	return line
}

func printProbeResults(w io.Writer, title string, attempts []reach.Attempt) {
	var results []string
	for _, a := range attempts {
		results = append(results, fmt.Sprintf("%s %s", a.Target, a.Outcome))
	}
	if len(results) > 0 {
		fmt.Fprintf(w, "\t\t\t\t%s: %s\n", title, strings.Join(results, ", "))
	}
}

func printServiceEndpoints(w io.Writer, service reach.ServiceReport) {
	if len(service.Peers) == 0 && service.Cluster != "" {
		fmt.Fprintf(w, "%s\t%s\t-\t-\t-\tno endpoints in cluster %s\n", service.Upstream, service.Mode, service.Cluster)
	} else if len(service.Peers) == 0 {
		fmt.Fprintf(w, "%s\t%s\t-\t-\t-\t%s\n", service.Upstream, service.Mode, noEndpointsNote(string(service.Upstream)))
	}
	for _, p := range service.Peers {
		state := string(p.State)
		// The gateway does not probe endpoints that it leaves to the host's own routing (WayDirect) or reaches by ClusterIP (WayService).
		isUnprobed := p.Way == reach.WayDirect || p.Way == reach.WayService
		if p.State == reach.Up && isUnprobed {
			state = "not probed"
		} else if p.State == reach.Up { // the state describes the network; the pod itself may still refuse connections
			state = "node reachable"
		}
		if p.Draining {
			state += ", draining"
		}
		if service.Unreachable {
			state += ", still used because no other endpoint is left"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", service.Upstream, service.Mode, p.Address, cmp.Or(p.Node, "-"), p.Way, state)
	}
	if !service.Unreachable {
		for _, node := range service.UnreachableNodes {
			fmt.Fprintf(w, "%s\t%s\t-\t%s\t%s\tits pods are left out\n", service.Upstream, service.Mode, node, reach.WayNone)
		}
	}
}
