package text

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"headgate/gateway/model"
	"headgate/ops/services"
)

// Services prints the output of `headgate services`: a table of the TCP and UDP ports that the gateway forwards, and a table of the
// pools from which their IP addresses are allocated.
func Services(w io.Writer, list services.List) error {
	table := tabwriter.NewWriter(w, 0, 0, columnGap, ' ', 0)
	if len(list.Services) == 0 {
		fmt.Fprintln(table, "no TCP or UDP services: see loadBalancer and compat.ingressNginx in the configuration")
	} else {
		fmt.Fprintln(table, "SERVICE\tADDRESS\tPORT\tPODS\tMETHOD\tOPEN\tTOTAL\tSTATE")
	}
	for _, s := range list.Services {
		name := s.FullName()
		portColumns := "-\t-\t-"    // PORT, PODS and METHOD
		connectionColumns := "-\t-" // OPEN and TOTAL
		backend := string(model.UpstreamID(s.Upstream).Plain())
		switch {
		case s.MoreServerNames > 0:
			name += fmt.Sprintf(" (%s %s and %d more)", s.Kind, s.ServerName, s.MoreServerNames)
		case s.Listener != "":
			name += " (" + strings.TrimSpace(s.Kind+" "+s.ServerName) + ")"
		case s.Kind != "Service":
			name += " (" + cmp.Or(s.ServerName, backend, s.Kind) + ")"
		}
		if s.State != services.Pending {
			readyPods, totalPods, forwardingMethod := s.Ready, s.Peers, s.Way
			portColumns = fmt.Sprintf("%d/%s\t%d/%d\t%s", s.Port, s.Protocol, readyPods, totalPods, forwardingMethod)
		}
		if s.Traffic != nil {
			connectionColumns = fmt.Sprintf("%d\t%d", s.Traffic.Active, s.Traffic.Connections)
		}
		if s.NoDirectReturnReason != "" {
			s.Reason = cmp.Or(s.Reason, "without direct server return, because "+s.NoDirectReturnReason)
		}
		if s.Clusters != nil {
			s.Reason = strings.TrimPrefix(s.Reason+"; "+formatClusterShares(s.Clusters), "; ")
		}
		stateColumn := strings.TrimSuffix(string(s.State)+": "+s.Reason, ": ")
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", name, cmp.Or(s.Address, "-"), portColumns, connectionColumns, stateColumn)
	}
	if len(list.Pools) > 0 {
		fmt.Fprintln(table, "\nPOOL\tUSED\tADDRESSES")
	}
	for _, p := range list.Pools {
		fmt.Fprintf(table, "%s\t%d/%d\t%s\n", p.Name, p.Used, p.Size, strings.Join(p.Addresses, ", "))
	}
	for _, note := range list.Notes {
		fmt.Fprintln(table, "note:", note)
	}
	if err := table.Flush(); err != nil {
		return fmt.Errorf("write the services: %w", err)
	}
	return nil
}
