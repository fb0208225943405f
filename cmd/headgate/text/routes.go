package text

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"headgate/api/admin"
	"headgate/cmd/headgate/text/terminal"
	"headgate/gateway/model"
	"headgate/ops/routes"
)

// Routes prints a table with one row for each path.
func Routes(w io.Writer, list []routes.Route) error {
	if len(list) == 0 {
		return terminal.Print(w, "no routes: create an Ingress or an HTTPRoute; 'headgate status' names those that are not served\n", 0)
	}
	var page strings.Builder
	table := tabwriter.NewWriter(&page, 0, 0, columnGap, ' ', 0)
	fmt.Fprintln(table, "HOSTNAME\tPATH\tTLS\tSERVICE PORTS\tOBJECT\tSTATE")
	for _, r := range list {
		cells := []string{routeHost(r), routePath(r), ifElse(r.TLS, "yes", "no"), routeBackends(r), r.Kind + " " + r.Object, routeState(r)}
		for i, cell := range cells {
			cells[i] = admin.OneLine(cell)
		}
		fmt.Fprintln(table, strings.Join(cells, "\t"))
	}
	_ = table.Flush() // A strings.Builder cannot fail.
	return terminal.PrintUnwrapped(w, page.String())
}

// RoutesWithProblems prints Routes, and then each of their problems once.
func RoutesWithProblems(w io.Writer, list []routes.Route) error {
	if err := Routes(w, list); err != nil {
		return err
	}
	var problems []admin.Problem
	for _, r := range list {
		for _, p := range r.Problems {
			if !slices.Contains(problems, p) {
				problems = append(problems, p)
			}
		}
	}
	if len(problems) == 0 {
		return nil
	}
	page := terminal.Page{LabelWidth: 9, ControlReplacement: ' '}
	page.AddBlankLine()
	printProblems(&page, problems)
	return page.Print(w)
}

func routeHost(r routes.Route) string {
	host := cmp.Or(string(r.Host), "*")
	if r.Port != 0 {
		host += fmt.Sprintf(":%d", r.Port)
	}
	return host + ifElse(r.Class != "", " (class "+string(r.Class)+")", "")
}

func routePath(r routes.Route) string {
	return r.Path + ifElse(r.Type != model.PathPrefix, " ("+string(r.Type)+")", "") + ifElse(r.When != "", " "+r.When, "")
}

func routeBackends(r routes.Route) string {
	var backends []string
	for _, b := range r.Backends {
		details := countOf(b.Peers, "pod") + ifElse(b.Canary != nil, ", canary", "")
		if b.Weight != nil {
			details += fmt.Sprintf(", weight %d", *b.Weight)
		}
		backends = append(backends, fmt.Sprintf("%s (%s)", b.Upstream, details))
	}
	return cmp.Or(strings.Join(backends, ", "), "-")
}

func routeState(r routes.Route) string {
	if r.ShadowedBy == "" {
		return routeFault(r)
	}
	return "shadowed by " + r.ShadowedBy + ifElse(r.Cause != "", "; "+routeFault(r), "")
}

func routeFault(r routes.Route) string {
	if r.Cause == "" {
		return cmp.Or(r.Unavailable, "ok") // A daemon of release 0.5 names no cause.
	}
	return fmt.Sprintf("%s (%s)", r.Cause, r.Severity.Label())
}
