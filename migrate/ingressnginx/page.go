package ingressnginx

import (
	"fmt"
	"strings"

	"headgate/migrate/report"
)

type (
	// Level is the severity of a finding.
	Level = report.Level
	// Finding is a difference that the user should know about before migrating.
	Finding = report.Finding
	// Ingress says whether headgate will serve one Ingress as ingress-nginx does.
	Ingress = report.Route
	// Step belongs to the migration plan or to its rollback.
	Step = report.Step
)

// The levels compare headgate's behaviour with the behaviour of ingress-nginx.
const (
	Alike     = report.Alike
	Different = report.Different
	NotServed = report.NotServed
)

func (r *Report) Page() *report.Page {
	summary := r.Summary
	noun := "Ingresses"
	if summary.Total() == 1 {
		noun = "Ingress"
	}
	counts := fmt.Sprintf("%d %s: %d alike, %d different, %d not served",
		summary.Total(), noun, summary.Alike, summary.Different, summary.NotServed)
	if summary.Others > 0 {
		counts += fmt.Sprintf("; %d more belong to other classes or namespaces", summary.Others)
	}
	installation := r.Controller.String()
	if len(r.Controllers) > 0 {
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
