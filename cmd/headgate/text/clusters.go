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
	"headgate/component/clusters"
)

// maxPrintedMissing is the maximum number of missing Services that are listed for one cluster.
const shownMissing = 10

// Clusters prints a table of the Kubernetes clusters behind the gateway, followed by their problems.
//
// The "home" cluster supplies the routes, and the other clusters only add endpoints. A cluster's "share" is its percentage of the
// traffic. A "shift" is a command that overrides the configured shares.
func Clusters(w io.Writer, o clusters.Overview) error {
	if len(o.Clusters) == 0 {
		_, err := fmt.Fprintln(w, "the configuration lists no clusters: to serve several, add the key clusters to headgate.yaml")
		return err
	}
	p := &page{labelWidth: 10, control: ' '}
	t := tabwriter.NewWriter(&p.text, 0, 0, columnGap, ' ', 0)
	fmt.Fprintln(t, "CLUSTER\tTRAFFIC\tAPI SERVER\tSERVICES\tENDPOINTS\tNAMESPACES")
	for _, c := range o.Clusters {
		fmt.Fprintf(t, "%s\t%s\t%s\t%d/%d\t%d\t%s\n", clusterName(c.Cluster), clusterShare(c.Cluster), apiServerState(c.Cluster),
			c.Services, c.Services+len(c.Lacking()), c.Endpoints, choose(c.Home, "*", strings.Join(c.Namespaces, ",")))
	}
	if err := t.Flush(); err != nil {
		return fmt.Errorf("write the clusters: %w", err)
	}
	p.line("", "")
	p.clusterShifts(o)
	for _, c := range o.Clusters {
		p.clusterFindings(c)
	}
	for _, host := range o.Hosts {
		if host.Error == "" {
			p.line("host", "%s applies the same shares", host.Name)
		} else {
			p.line("PROBLEM", "host %s does not apply these shares: %s", host.Name, host.Error)
		}
		for _, warning := range host.Warnings {
			p.line("warning", "host %s: %s", host.Name, warning)
		}
	}
	return p.write(w)
}

// ClustersShifted prints the result of a shift. It confirms the shift before the table, because a problem can make the command exit
// with 1 even though the new shares are active.
func ClustersShifted(w io.Writer, o clusters.Overview) error {
	partial := slices.ContainsFunc(o.Hosts, func(host clusters.Partner) bool { return host.Error != "" })
	if _, err := fmt.Fprintf(w, "The new shares are in force%s.\n\n", choose(partial, " on this host, but NOT ON ALL HOSTS", "")); err != nil {
		return err
	}
	return Clusters(w, o)
}

func clusterName(c admin.Cluster) string { return c.Name + choose(c.Home, " (home)", "") }

func clusterShare(c admin.Cluster) string {
	return choose(c.Standby, "standby", fmt.Sprintf("%.3g%%", c.Percent))
}

func apiServerState(c admin.Cluster) string {
	if c.Source.Kind == "manifests" {
		return "not used"
	}
	if c.Source.Healthy && c.Source.Error != "" {
		return "failing" // it counts as unhealthy only after several failures in a row
	}
	return choose(c.Source.Healthy, "healthy", "UNHEALTHY")
}

// printShifts prints whether the shares come from the configuration or from a shift, and lists the namespaces with their own shares.
func (p *page) clusterShifts(o clusters.Overview) {
	if o.Shifted.IsZero() {
		p.line("shares", "from headgate.yaml")
	} else {
		p.line("shares", "shifted at %s; `headgate clusters shift --reset` returns to headgate.yaml", o.Shifted.UTC().Format(time.RFC3339))
	}
	byNamespace := map[string][]string{}
	for _, c := range o.Clusters {
		for namespace, share := range c.NamespaceShares {
			byNamespace[namespace] = append(byNamespace[namespace], c.Name+" "+choose(share.Standby, "standby", fmt.Sprint(share.Weight, "%")))
		}
	}
	for _, namespace := range slices.Sorted(maps.Keys(byNamespace)) {
		p.line("", "namespace %s has its own: %s", namespace, strings.Join(byNamespace[namespace], ", "))
	}
}

func (p *page) clusterFindings(c clusters.Details) {
	for _, problem := range c.Problems {
		p.line(choose(c.InUse || c.Home, "PROBLEM", "warning"), "%s: %s", c.Name, problem)
	}
	if !c.StoredAt.IsZero() {
		p.line("note", "%s: its endpoints are those that were stored at %s", c.Name, c.StoredAt.UTC().Format(time.RFC3339))
	}
	if c.Overlaps != "" {
		p.line("note", "%s: its pod network overlaps that of %s, so it is reached only through NodePorts", c.Name, c.Overlaps)
	}
	p.missingServices("missing", c.Name, c.Lacking())
	p.missingServices("home only", c.Name, slices.DeleteFunc(slices.Clone(c.Missing), func(m clusters.Missing) bool { return !m.HomeOnly }))
}

func (p *page) missingServices(label, cluster string, missing []clusters.Missing) {
	for _, m := range missing[:min(len(missing), shownMissing)] {
		p.line(label, "%s does not serve %s: %s", cluster, m.Service, m.Why)
	}
	if rest := len(missing) - shownMissing; rest > 0 {
		p.line("", "and %d more; -o json lists them", rest)
	}
}

// printClusters prints the clusters section of `headgate status`. The section is empty for an installation with one cluster.
func (p *statusPage) clusters(s admin.Status) {
	for i, c := range s.Clusters {
		partly := c.InUse && c.Weight == 0 && !c.Standby
		p.line(choose(i == 0, "clusters", ""), "%s: %s%s, API server %s%s", clusterName(c), clusterShare(c),
			choose(partly, " except in shifted namespaces", ""), apiServerState(c), p.since(c.Source.Since))
		if c.InUse {
			continue // the summary of the status already lists the problems of clusters in use
		}
		for _, problem := range c.Problems {
			p.line("", "- %s", problem)
		}
	}
}
