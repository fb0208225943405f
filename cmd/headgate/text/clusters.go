package text

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"headgate/api/admin"
	"headgate/cmd/headgate/text/terminal"
	"headgate/component/clusters"
)

const maxPrintedMissing = 10

// Clusters prints a table of the Kubernetes clusters behind the gateway, followed by their problems.
func Clusters(w io.Writer, overview clusters.Overview) error {
	if len(overview.Clusters) == 0 {
		_, err := fmt.Fprintln(w, "the configuration lists no clusters: to serve several, add the key clusters to headgate.yaml")
		return err
	}
	p := &terminal.Page{LabelWidth: 10, ControlReplacement: ' '}
	table := tabwriter.NewWriter(&p.Text, 0, 0, columnGap, ' ', 0)
	fmt.Fprintln(table, "CLUSTER\tTRAFFIC\tAPI SERVER\tSERVICES\tENDPOINTS\tNAMESPACES")
	for _, c := range overview.Clusters {
		expectedServices := c.Services + len(c.Lacking())
		// The home cluster serves all namespaces.
		namespaces := ifElse(c.Home, "*", strings.Join(c.Namespaces, ","))
		fmt.Fprintf(table, "%s\t%s\t%s\t%d/%d\t%d\t%s\n", clusterName(c.Cluster), clusterShare(c.Cluster), apiServerState(c.Cluster),
			c.Services, expectedServices, c.Endpoints, namespaces)
	}
	if err := table.Flush(); err != nil {
		return fmt.Errorf("write the clusters: %w", err)
	}
	p.AddBlankLine()
	printShifts(p, overview)
	for _, c := range overview.Clusters {
		printClusterFindings(p, c)
	}
	for _, host := range overview.Hosts {
		if host.Error == "" {
			p.AddLine("host", "%s applies the same shares", host.Name)
		} else {
			p.AddLine("ERROR", "host %s does not apply these shares: %s", host.Name, host.Error)
		}
		for _, warning := range host.Warnings {
			p.AddLine("warning", "host %s: %s", host.Name, warning)
		}
	}
	return p.Print(w)
}

// ClustersShifted prints the result of a shift. It confirms the shift before the table, because a problem can make the command exit
// with 1 even though the new shares are active.
func ClustersShifted(w io.Writer, overview clusters.Overview) error {
	partial := slices.ContainsFunc(overview.Hosts, func(host clusters.Partner) bool { return host.Error != "" })
	caveat := ifElse(partial, " on this host, but NOT ON ALL HOSTS", "")
	if _, err := fmt.Fprintf(w, "The new shares are in force%s.\n\n", caveat); err != nil {
		return err
	}
	return Clusters(w, overview)
}

func clusterName(c admin.Cluster) string { return c.Name + ifElse(c.Home, " (primary)", "") }

func clusterShare(c admin.Cluster) string {
	return ifElse(c.Standby, "standby", fmt.Sprintf("%.3g%%", c.Percent))
}

func apiServerState(c admin.Cluster) string {
	if c.Source.Kind == "manifests" {
		return "not used"
	}
	if c.Source.Healthy && c.Source.Error != "" {
		return "failing" // it counts as unhealthy only after several failures in a row
	}
	return ifElse(c.Source.Healthy, "healthy", "UNHEALTHY")
}

func printShifts(p *terminal.Page, overview clusters.Overview) {
	if overview.Shifted.IsZero() {
		p.AddLine("shares", "from headgate.yaml")
	} else {
		p.AddLine("shares", "shifted at %s; `headgate clusters shift --reset` returns to headgate.yaml",
			overview.Shifted.UTC().Format(time.RFC3339))
	}
	byNamespace := map[string][]string{}
	for _, c := range overview.Clusters {
		for namespace, share := range c.NamespaceShares {
			shareText := ifElse(share.Standby, "standby", fmt.Sprint(share.Weight, "%"))
			byNamespace[namespace] = append(byNamespace[namespace], c.Name+" "+shareText)
		}
	}
	for _, namespace := range slices.Sorted(maps.Keys(byNamespace)) {
		p.ContinueEntry("namespace %s has its own shares: %s", namespace, strings.Join(byNamespace[namespace], ", "))
	}
}

func printClusterFindings(p *terminal.Page, c clusters.Details) {
	for _, problem := range c.Problems {
		p.AddLine(ifElse(c.InUse || c.Home, "ERROR", "warning"), "%s: %s", c.Name, problem)
	}
	if !c.StoredAt.IsZero() {
		p.AddLine("note", "%s: headgate uses the endpoints that it stored at %s", c.Name, c.StoredAt.UTC().Format(time.RFC3339))
	}
	if c.Overlaps != "" {
		p.AddLine("note", "%s: its pod network overlaps that of %s, so it is reached only through NodePorts", c.Name, c.Overlaps)
	}
	printMissingServices(p, "missing", c.Name, c.Lacking())
	// Some Services are missing on purpose, because only the home may serve them, such as an authentication server.
	homeOnly := slices.DeleteFunc(slices.Clone(c.Missing), func(m clusters.Missing) bool { return !m.HomeOnly })
	printMissingServices(p, "note", c.Name, homeOnly)
}

func printMissingServices(p *terminal.Page, label, cluster string, missing []clusters.Missing) {
	for _, m := range missing[:min(len(missing), maxPrintedMissing)] {
		p.AddLine(label, "%s does not serve %s: %s", cluster, m.Service, m.Why)
	}
	if rest := len(missing) - maxPrintedMissing; rest > 0 {
		p.ContinueEntry("and %d more; -o json lists them", rest)
	}
}

func (p *statusPage) printClusters(s admin.Status) {
	for i, c := range s.Clusters {
		usedOnlyBySomeNamespaces := c.InUse && c.Weight == 0 && !c.Standby
		share := clusterShare(c)
		if usedOnlyBySomeNamespaces {
			share += " except in shifted namespaces"
		}
		p.AddLine(labelIfFirst(i, "clusters"), "%s: %s, API server %s%s",
			clusterName(c), share, apiServerState(c), p.forDuration(c.Source.Since))
		if c.InUse {
			continue // the summary of the status already lists the problems of clusters in use
		}
		for _, problem := range c.Problems {
			p.ContinueEntry("- %s", problem)
		}
	}
}
