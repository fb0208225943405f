package ingressnginx

import (
	"fmt"
	"strings"

	"headgate/migrate/report"
)

// The report on an ingress-nginx migration shares these types with the reports on other gateways.
type (
	// Level is the severity of a finding.
	Level = report.Level
	// Finding is a difference or problem that the user should know about before migrating.
	Finding = report.Finding
	// Ingress says whether headgate will serve one Ingress as ingress-nginx does, and lists the findings about it.
	Ingress = report.Route
	// Step is one step of the migration plan or of its rollback.
	Step = report.Step
)

// The levels compare headgate's behaviour with the behaviour of ingress-nginx.
const (
	Alike     = report.Alike     // nothing changes that needs the user's action
	Different = report.Different // the behaviour changes, and the user should review it
	NotServed = report.NotServed // requests will not be served until the user acts
)

// Page converts the report into the form that is rendered as text or HTML.
func (r *Report) Page() *report.Page {
	summary := r.Summary
	noun := "Ingresses"
	if summary.Total() == 1 {
		noun = "Ingress"
	}
	counts := fmt.Sprintf("%d %s: %d alike, %d different, %d not served",
		summary.Total(), noun, summary.Alike, summary.Different, summary.NotServed)
	if summary.Others > 0 {
		counts += fmt.Sprintf("; %d more of other classes or namespaces", summary.Others)
	}
	installation := r.Controller.String()
	if len(r.Controllers) > 0 { // The list is only set if several controllers are migrated together.
		var descriptions []string
		for _, c := range r.Controllers {
			descriptions = append(descriptions, c.String())
		}
		installation = strings.Join(descriptions, "; ")
	}
	return &report.Page{
		From: "ingress-nginx", Installation: installation, Title: r.Controller.Namespace + "/" + r.Controller.Name,
		Noun: "Ingresses", Counts: counts,
		Summary: summary, Findings: r.Findings, Routes: r.Ingresses, Annotations: r.Annotations, Settings: r.Settings,
		Plan: r.Plan, Rollback: r.Rollback,
	}
}

// String describes the controller in one line.
func (c Controller) String() string {
	parts := []string{c.Kind + " " + c.Namespace + "/" + c.Name}
	if c.Version != "" {
		parts = append(parts, "version "+c.Version)
	}
	if c.Class != "" {
		parts = append(parts, "class "+c.Class)
	}
	if addresses := strings.Join(c.Addresses, " and "); addresses != "" {
		parts = append(parts, "at "+addresses)
	}
	return strings.Join(parts, ", ")
}
