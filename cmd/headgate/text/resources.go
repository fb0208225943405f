package text

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"headgate/api/admin"
)

func fullestOfEachKind(resources []admin.Resource) (fullest []admin.Resource) {
	for _, r := range resources {
		i := slices.IndexFunc(fullest, func(other admin.Resource) bool { return other.Kind == r.Kind })
		if i < 0 {
			fullest = append(fullest, r)
		} else if r.Percent() > fullest[i].Percent() {
			fullest[i] = r
		}
	}
	return fullest
}

func (p *statusPage) printResources(s admin.Status) {
	label := "resources"
	for _, fullest := range fullestOfEachKind(s.Resources) {
		for _, r := range s.Resources {
			switch {
			case r.Kind != fullest.Kind, !p.verbose && r.State != admin.ResourceLow: // An exhausted resource is listed as a cause.
				continue
			case r.State != admin.ResourceOK:
				p.AddLine(label, "%s %s", strings.ToUpper(string(r.State)), r.String())
			case r.Name == fullest.Name:
				p.AddLine(label, "%s", r.String())
			default:
				continue
			}
			label = ""
		}
	}
	if s.Proxy.DroppedLogLines > 0 {
		p.AddLine("logs", "nginx has dropped %d lines since it started; check the journal, and the disk or reader of the access log",
			s.Proxy.DroppedLogLines)
	}
}

// printResources omits exhausted resources, because `headgate top` already lists them in its section about what needs attention.
func (v TopView) printResources(w io.Writer, resources []admin.Resource) {
	const kindsShown = 3
	fullest := fullestOfEachKind(resources)
	slices.SortStableFunc(fullest, func(a, b admin.Resource) int { return int(b.Percent() - a.Percent()) })
	var parts []string
	for _, r := range fullest[:min(kindsShown, len(fullest))] {
		parts = append(parts, fmt.Sprintf("%s %d%%", r.Kind, r.Percent()))
	}
	if len(parts) > 0 {
		fmt.Fprintf(w, "Most used resources: %s\n", strings.Join(parts, ", "))
	}
	low := slices.DeleteFunc(slices.Clone(resources), func(r admin.Resource) bool { return r.State != admin.ResourceLow })
	for _, r := range low[:v.limitRows(len(low))] {
		fmt.Fprintf(w, "LOW %s\n", r)
	}
}
