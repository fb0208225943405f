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
	inspected := newIngress("a/site", 1, prefixPath, "/", "enable-modsecurity", "true", "enable-owasp-core-rules", "true")
	newBuilder := func(o filter.FirewallOptions) *Builder {
		return New(Options{Sources: []claim.Source{ingress.Source{IngressClass: "us"}}, Firewall: o})
	}
	allInstalled := filter.FirewallOptions{HasModule: true, HasCoreRules: true, Required: true}
	// want[0] is the Ingress that serves "/", or "503". want[1] must appear in the printed problems; "[]" means that there are none.
	for options, want := range map[filter.FirewallOptions][2]string{
		{}:                                {"a/site", "libnginx-mod-http-modsecurity"},
		{Required: true}:                  {"503", "libnginx-mod-http-modsecurity"},
		{HasModule: true}:                 {"a/site", "modsecurity-crs"},
		{HasModule: true, Required: true}: {"503", "modsecurity-crs"},
		allInstalled:                      {"a/site", "[]"},
	} {
		r := buildIngresses(newBuilder(options), inspected, newIngress("a/other", 1, prefixPath, "/other"))
		if servedBy(r, "/") != want[0] || servedBy(r, "/other") != "a/other" || !strings.Contains(fmt.Sprint(r.Problems), want[1]) {
			t.Errorf("%+v: %s with %v, want %q", options, servedBy(r, "/"), r.Problems, want)
		}
	}

	// Enabling the core rules needs an nginx reload. The path must fail closed while that reload is postponed.
	before := buildIngresses(newBuilder(allInstalled), newIngress("a/site", 1, prefixPath, "/", "enable-modsecurity", "true"))
	waiting, _ := plan.Postpone(buildIngresses(newBuilder(allInstalled), inspected).Model, before.Model, func(p model.Profile) bool {
		return p.Firewall.CoreRules
	})
	if got := servedBy(&Result{Model: waiting}, "/"); got != "503" {
		t.Errorf("while required rules wait for a reload: %s", got)
	}
}
