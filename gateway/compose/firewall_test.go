package compose

import (
	"fmt"
	"strings"
	"testing"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/plan"
	"headgate/gateway/translate/ingress"
)

// An Ingress enables the ModSecurity firewall, but the host may lack the packages for it. The problem must name the missing package.
// The Ingress returns 503 if the firewall is required, and is served otherwise. Other Ingresses are not affected.
func TestFirewallPackages(t *testing.T) {
	const ageHours = 1
	inspected := newIngress("a/site", ageHours, prefixPath, "/", "enable-modsecurity", "true", "enable-owasp-core-rules", "true")
	newBuilder := func(o filter.FirewallOptions) *Builder {
		return New(Options{Sources: []claim.Source{ingress.Source{IngressClass: "us"}}, Firewall: o})
	}
	allInstalled := filter.FirewallOptions{HasModule: true, HasCoreRules: true, Required: true}
	type outcome struct {
		rootServedBy string // the Ingress that serves "/", or "503"
		problem      string // must appear in the printed problems; "[]" means that there are none
	}
	for options, want := range map[filter.FirewallOptions]outcome{
		{}:                                {"a/site", "libnginx-mod-http-modsecurity"},
		{Required: true}:                  {"503", "libnginx-mod-http-modsecurity"},
		{Block: true}:                     {"503", "modsecurity.block"},
		{HasModule: true, Block: true}:    {"503", "modsecurity-crs"},
		{HasModule: true}:                 {"a/site", "modsecurity-crs"},
		{HasModule: true, Required: true}: {"503", "modsecurity-crs"},
		allInstalled:                      {"a/site", "[]"},
	} {
		r := buildIngresses(newBuilder(options), inspected, newIngress("a/other", ageHours, prefixPath, "/other"))
		if got := servedBy(r, "/"); got != want.rootServedBy {
			t.Errorf("%+v: / is served by %s, want %s", options, got, want.rootServedBy)
		}
		if got := servedBy(r, "/other"); got != "a/other" {
			t.Errorf("%+v: /other is served by %s, want a/other", options, got)
		}
		if !strings.Contains(fmt.Sprint(r.Problems), want.problem) {
			t.Errorf("%+v: got the problems %v, want %q in them", options, r.Problems, want.problem)
		}
	}

	// Enabling the core rules needs an nginx reload. The path must fail closed while that reload is postponed.
	before := buildIngresses(newBuilder(allInstalled), newIngress("a/site", ageHours, prefixPath, "/", "enable-modsecurity", "true"))
	after := buildIngresses(newBuilder(allInstalled), inspected)
	needsReload := func(p model.Profile) bool { return p.Firewall.CoreRules }
	waiting, _ := plan.Postpone(after.Model, before.Model, needsReload)
	if got := servedBy(&Result{Model: waiting}, "/"); got != "503" {
		t.Errorf("while required rules wait for a reload: got %s, want 503", got)
	}
}
