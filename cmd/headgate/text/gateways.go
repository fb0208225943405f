package text

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"headgate/api/admin"
	"headgate/ops/gateways"
)

// Gateways prints the output of `headgate gateways`: for each Gateway API Gateway, a table of its listeners and a table of its routes.
func Gateways(w io.Writer, list gateways.List) error {
	table := tabwriter.NewWriter(w, 0, 0, columnGap, ' ', 0)
	if len(list.Gateways) == 0 {
		fmt.Fprintln(table,
			"no Gateways: a Gateway needs a GatewayClass whose controllerName is listed in controllerNames; run 'headgate status' to see errors")
	}
	for i := range list.Gateways {
		if i > 0 {
			fmt.Fprintln(table)
		}
		printGateway(table, &list.Gateways[i])
	}
	if err := table.Flush(); err != nil {
		return fmt.Errorf("write the Gateways: %w", err)
	}
	return nil
}

func printGateway(w io.Writer, g *gateways.Gateway) {
	printRow := func(cells ...string) {
		for i := range cells {
			cells[i] = admin.OneLine(cells[i])
		}
		fmt.Fprintln(w, "  "+strings.Join(cells, "\t"))
	}
	fmt.Fprintln(w, admin.OneLine(fmt.Sprintf("Gateway %s, class %s: %s", withOrigin(g.Name, g.Origin), g.Class, stateWithReasons(g.Verdict))))
	if g.OnHosts {
		printRow("on the addresses of the edge hosts")
	}
	for _, a := range g.Addresses {
		line := "address " + a.Value
		if reason := a.Refused; reason != "" {
			line += " is not used: " + reason
		}
		printRow(line)
	}
	for _, set := range g.ListenerSets {
		if set.State == gateways.NotServing {
			printRow("ListenerSet " + set.Name + ": " + stateWithReasons(set.Verdict))
		}
	}
	for _, policy := range g.Policies {
		if policy.State != gateways.Serving {
			printRow("BackendTLSPolicy " + policy.Name + ": " + stateWithReasons(policy.Verdict))
		}
	}
	fmt.Fprintln(w)
	printRow("LISTENER", "PORT", "HOSTNAME", "ROUTES", "STATE")
	for _, l := range g.Listeners {
		printRow(withOrigin(l.Name, l.ListenerSet), fmt.Sprintf("%d/%s", l.Port, l.Protocol), cmp.Or(l.Hostname, "-"),
			fmt.Sprint(l.AttachedRoutes), stateWithReasons(l.Verdict))
	}
	if g.RouteCount == 0 {
		return
	}
	fmt.Fprintln(w)
	printRow("ROUTE", "LISTENERS", "STATE")
	for _, r := range g.Routes {
		printRow(r.Kind+" "+withOrigin(r.Name, r.Origin), cmp.Or(strings.Join(r.Listeners, ", "), "-"), stateWithReasons(r.Verdict))
	}
	if more := g.RouteCount - len(g.Routes); more > 0 {
		printRow(fmt.Sprintf("and %d more: headgate gateways %s", more, g.Name))
	}
}

func withOrigin(name, origin string) string {
	if origin == "" {
		return name
	}
	return name + " (" + origin + ")"
}

// stateWithReasons drops duplicate messages, because one fault often makes several conditions false.
func stateWithReasons(v gateways.Verdict) string {
	parts := []string{string(v.State)}
	for _, c := range v.Conditions {
		if !slices.Contains(parts, c.Message) {
			parts = append(parts, c.Message)
		}
	}
	if v.Problem != "" {
		parts = append(parts, v.Problem)
	}
	return strings.Join(parts, " - ")
}
