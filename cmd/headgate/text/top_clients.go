package text

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"headgate/api/admin"
	"headgate/internal/units"
	"headgate/sync/telemetry/clients"
)

// Clients prints the busiest clients. It uses no colors, because a client could choose words that get one.
func (v TopView) Clients(w io.Writer, r clients.Report) error {
	var page strings.Builder
	isCounted := false
	for _, h := range r.Hosts {
		if h.Unavailable != "" {
			fmt.Fprintf(&page, "The requests of %s are missing: %s\n", admin.OneLine(h.Name), admin.OneLine(h.Unavailable))
		}
		isCounted = isCounted || h.Unavailable == ""
	}
	scope := ifElse(r.Route != "", " of "+admin.OneLine(r.Route), "") + " in the last " + formatPeriod(r)
	switch {
	case r.Requests > 0:
		fmt.Fprintf(&page, "Clients%s, by %s: about %s, %s at the pods\n", scope, r.By, units.FormatCount(int(r.Requests), "finished request"),
			ifElse(r.PodSeconds < 10, fmt.Sprintf("%.1fs", r.PodSeconds), fmt.Sprintf("%.0fs", r.PodSeconds)))
		v.printClientLists(&page, r)
	case isCounted:
		fmt.Fprintf(&page, "No finished requests%s.\n", scope)
		if r.Route != "" {
			fmt.Fprintln(&page, "--route takes a hostname or an object as headgate top lists it, or NAMESPACE/SERVICE.")
		}
	}
	_, err := io.WriteString(w, v.Fit(page.String()))
	return err
}

func formatPeriod(r clients.Report) string {
	if r.WindowSeconds < float64(60*r.Minutes) {
		return units.FormatCount(int(r.WindowSeconds), "second")
	}
	return ifElse(r.Minutes == 1, "minute", units.FormatCount(r.Minutes, "minute"))
}

func (v TopView) printClientLists(page *strings.Builder, r clients.Report) {
	lists := []struct {
		name    string
		entries []clients.Entry
	}{{"address", r.Addresses}, {"network", r.Networks}, {"user agent", r.UserAgents}, {"path", r.Paths}}
	const linesAboveEachList = 2
	rowsOfEachList := max(1, (v.Height-strings.Count(page.String(), "\n"))/len(lists)-linesAboveEachList)
	table := tabwriter.NewWriter(page, 0, 0, columnGap, ' ', 0)
	for _, list := range lists {
		if len(list.entries) == 0 {
			fmt.Fprintf(table, "\nNo %s stands out.\n", list.name)
			continue
		}
		shown, more := list.entries, ""
		if v.Height > 0 && len(shown) > rowsOfEachList {
			shown, more = shown[:rowsOfEachList], fmt.Sprintf(" (%d more with --once)", len(shown)-rowsOfEachList)
		}
		fmt.Fprintf(table, "\nREQUESTS\tTIME\t%s%s\n", strings.ToUpper(list.name), more)
		for _, e := range shown {
			fmt.Fprintf(table, "%.0f%%\t%.0f%%\t%s\n", 100*e.RequestShare, 100*e.TimeShare, v.fitName(admin.OneLine(e.Name)))
		}
	}
	_ = table.Flush() // writing to a strings.Builder cannot fail
}

// fitName cuts the middle, because a crawler's name is often at the end of its user agent.
func (v TopView) fitName(name string) string {
	room, runes := v.Width-len("REQUESTS  TIME  "), []rune(name)
	if room < 2 || len(runes) <= room {
		return name
	}
	start := room / 4
	return string(runes[:start]) + "…" + string(runes[len(runes)-(room-start-1):])
}
