package text

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"headgate/api/admin"
	"headgate/cmd/headgate/text/terminal"
	"headgate/gateway/model"
	"headgate/internal/units"
	"headgate/ops/routes"
)

// Routes prints a table with one row for each path. If the terminal is too narrow for it, the paths are listed under their objects.
func Routes(w io.Writer, list []routes.Route) error {
	if len(list) == 0 {
		return terminal.Print(w, "no routes: create an Ingress or an HTTPRoute; 'headgate status' names those that are not served\n", 0)
	}
	rows := [][]string{{"HOSTNAME", "PATH", "TLS", "SERVICE PORTS", "OBJECT", "STATE"}}
	for _, r := range list {
		rows = append(rows, []string{routeHost(r), routePath(r), ifElse(r.TLS, "yes", "no"), routeBackends(r), routeObject(r), routeState(r)})
	}
	if table := alignColumns(rows); terminal.Fits(w, table) {
		return terminal.PrintUnwrapped(w, table)
	}
	var page strings.Builder
	for len(list) > 0 {
		count := 1
		for count < len(list) && routeObject(list[count]) == routeObject(list[0]) {
			count++
		}
		page.WriteString(admin.OneLine(routeObject(list[0])) + "\n" + formatPathsOfObject(w, list[:count]))
		list = list[count:]
	}
	return terminal.Print(w, page.String(), 0)
}

// Each object has its own column widths, so that one long name does not widen all rows.
func formatPathsOfObject(w io.Writer, list []routes.Route) string {
	var rows [][]string
	var stacked strings.Builder
	for _, r := range list {
		path := routePath(r) + ifElse(r.TLS, " (TLS)", "")
		rows = append(rows, []string{"", routeHost(r), path, routeBackends(r), routeState(r)})
		stacked.WriteString(alignColumns([][]string{{"", routeHost(r), path, routeState(r)}}))
		if len(r.Backends) > 0 {
			stacked.WriteString("    " + admin.OneLine(routeBackends(r)) + "\n")
		}
	}
	table := alignColumns(rows)
	return ifElse(terminal.Fits(w, table), table, stacked.String())
}

func alignColumns(rows [][]string) string {
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, columnGap, ' ', 0)
	for _, cells := range rows {
		for i, cell := range cells {
			fmt.Fprint(table, admin.OneLine(cell), ifElse(i < len(cells)-1, "\t", "\n"))
		}
	}
	_ = table.Flush() // A strings.Builder cannot fail.
	return text.String()
}

// RoutesWithProblems prints Routes, and then each of their problems once.
func RoutesWithProblems(w io.Writer, list []routes.Route) error {
	if err := Routes(w, list); err != nil {
		return err
	}
	var problems []admin.Problem
	seen := map[admin.Problem]bool{}
	for _, r := range list {
		for _, p := range r.Problems {
			if !seen[p] {
				seen[p] = true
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

func routeObject(r routes.Route) string { return r.Kind + " " + r.Object }

// A Service has its namespace only if that differs from the object's.
func routeBackends(r routes.Route) string {
	namespace, _, _ := strings.Cut(r.Object, "/")
	var backends []string
	for _, b := range r.Backends {
		details := units.FormatCount(b.Peers, "pod") + ifElse(b.Canary != nil, ", canary", "")
		if b.Weight != nil {
			details += fmt.Sprintf(", weight %d", *b.Weight)
		}
		backends = append(backends, fmt.Sprintf("%s (%s)", strings.TrimPrefix(string(b.Upstream), namespace+"/"), details))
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
	switch {
	case r.Cause != "":
		return fmt.Sprintf("%s (%s)", r.Cause, r.Severity.Label())
	case r.Unavailable != "":
		return r.Unavailable
	case r.Traffic.ErrorShare > 0:
		return formatPercent(r.Traffic.ErrorShare) + " 5xx"
	}
	return "no failures seen" // Without requests or health checks, a dead pod looks the same as a working one.
}
