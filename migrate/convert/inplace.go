package convert

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/config"
	"headgate/gateway/problem"
	"headgate/migrate/framework"
	"headgate/migrate/report"
	"headgate/ops/lint"
)

// With --in-place, headgate "adopts" the Ingress classes and Gateways of the old gateway, the product from which the user migrates. That
// means that it serves their objects unchanged. At first, it does so in shadow mode, in which it writes no status.
//
// A route that cannot be served unchanged is converted into new objects, the "copies".

func (m *migration) hasAdoption() bool {
	return m.Adoption != nil && len(m.Adoption.Classes)+len(m.Adoption.Gateways) > 0
}

func (m *migration) writeAdoption() error {
	if m.Adoption == nil {
		return nil
	}
	m.reportUnusedAddresses()
	m.configFile.SetIfValid("followOldGateway",
		"with this key, routes fail closed if the old gateway's access rules change later; "+
			"remove the key before you uninstall the old gateway", "true")
	m.sharePublishedAddresses()
	m.configFile.IngressClasses = m.Adoption.Classes
	m.configFile.Gateways = m.Adoption.Gateways
	m.configFile.Policies = m.Adoption.Policies()
	err := errors.Join(
		m.configFile.WriteList("ingressClasses",
			"headgate serves the existing Ingresses of these classes; it skips those under except, "+
				"which were copied to routes or were not reachable"),
		m.configFile.WriteList("gateways", "headgate serves these existing Gateways, at the given addresses of the edge hosts"),
		m.configFile.WriteList("policies", "these entries attach EdgePolicies to your existing routes without editing them; "+
			"the key replaces names the objects or annotations of the old gateway that each policy replaces"),
	)
	if err != nil {
		return err
	}
	if err := m.configFile.Check(); err != nil {
		return fmt.Errorf("--in-place: correct --class-address, --gateway-address or --set:\n%w", err)
	}
	return nil
}

// sharePublishedAddresses lets an adopted Gateway share its address with Ingresses and other Gateways, if that address is in
// publish.addresses, where the Ingresses are served.
func (m *migration) sharePublishedAddresses() {
	for i, g := range m.Adoption.Gateways {
		if slices.ContainsFunc(g.Addresses, m.configFile.Publishes) {
			m.Adoption.Gateways[i].Exclusive = false
			m.addGeneralFinding(report.Alike, "Gateway "+g.Name,
				"the Gateway's address is in publish.addresses, so Ingresses and other Gateways are also served on that address")
		}
	}
}

func (m *migration) reportUnusedAddresses() {
	for _, name := range slices.Sorted(maps.Keys(m.InPlace.ClassAddresses)) {
		hasName := func(c config.IngressClass) bool { return c.Name == name || slices.Contains(c.Aliases, name) }
		if !slices.ContainsFunc(m.Adoption.Classes, hasName) {
			m.addGeneralFinding(report.Different, "--class-address "+name, "no class of this name is served in place, so the address is not used")
		}
	}
	for _, name := range slices.Sorted(maps.Keys(m.InPlace.GatewayAddresses)) {
		hasAddresses := func(g config.Gateway) bool { return slices.Equal(g.Addresses, m.InPlace.GatewayAddresses[name]) }
		if !slices.ContainsFunc(m.Adoption.Gateways, hasAddresses) {
			m.addGeneralFinding(report.Different, "--gateway-address "+name,
				"the old gateway has no Gateway of this name, so the address is not used")
		}
	}
}

func (m *migration) validateAdopted(ctx context.Context, dependencies []lint.File) {
	if !m.hasAdoption() {
		return
	}
	// Put each unchanged object and each new EdgePolicy into a file of its own, so that a finding's file name identifies its object.
	files := slices.Clone(dependencies)
	adoptedByFile := map[string]*framework.Object{}
	addFile := func(manifest framework.Map) string {
		name := fmt.Sprint("in-place-", len(files))
		files = append(files, lint.File{Name: name, Content: []byte(report.CompactJSON(manifest))})
		return name
	}
	for _, o := range m.Adoption.Objects() {
		fileName := addFile(o.Copy())
		adoptedByFile[fileName] = o
	}
	policiesByFile := map[string]*framework.Manifest{}
	for _, o := range m.Manifests {
		if o.Kind == "EdgePolicy" {
			fileName := addFile(o.Map())
			policiesByFile[fileName] = o
		}
	}
	result := lint.Run(ctx, files, lint.Options{Config: m.lintConfigForAdopted(), GatewayClass: m.GatewayClass}, m.Now)
	for _, f := range result.Findings {
		if o := adoptedByFile[f.File]; o != nil {
			m.addAdoptedFinding(o, f)
		} else if policy := policiesByFile[f.File]; policy != nil {
			m.addGeneratedFinding(policy, f)
		}
	}
}

// Shadow mode would reduce all problems to warnings.
func (m *migration) lintConfigForAdopted() config.Config {
	c := m.configFile.Config
	c.FollowOldGateway = false // Detecting drift needs the converted routes, which validateAdopted does not lint.
	c.IngressClasses = slices.Clone(c.IngressClasses)
	for i := range c.IngressClasses {
		c.IngressClasses[i].Shadow = false
	}
	c.Gateways = slices.Clone(c.Gateways)
	for i := range c.Gateways {
		c.Gateways[i].Shadow = false
	}
	return c
}

func (m *migration) addAdoptedFinding(o *framework.Object, f lint.Finding) {
	verdict := m.Verdicts[o]
	hasClosedVerdict := verdict != nil && verdict.Verdict == report.Closed
	// The converter makes a rule fail closed by referencing ClosedPolicy, a policy that deliberately does not exist. The linter reports that
	// policy in f.Missing.
	referencesBlockingPolicy := f.Missing.Key.Name == framework.ClosedPolicy
	if hasClosedVerdict || referencesBlockingPolicy {
		return // The converter has made the object fail closed, and has already reported why.
	}
	reason := problem.Reason(f.Reason)
	hasUnenforceableAccessControl := reason == problem.ForeignAccessControl || reason == problem.MappingNotConfirmed
	requestsWouldFail := f.Severity == lint.Error || reason == problem.PolicyNotShared
	if !hasUnenforceableAccessControl && !requestsWouldFail {
		return // Skip warnings: the converter has already reported any difference in behaviour.
	}
	finding := report.Finding{Level: report.NotServed, Subject: f.Field, Message: f.Message}
	if hasUnenforceableAccessControl {
		finding.Level = report.Closed
	}
	if verdict != nil {
		verdict.AddFindings(finding)
	} else {
		m.addGeneralFinding(finding.Level, strings.TrimSuffix(o.String()+", "+f.Field, ", "), "%s", f.Message)
	}
}

func (m *migration) planInPlace(applyCommand string) {
	if len(m.Manifests) > 0 {
		m.addStep("Apply the new objects. None of your own objects changes, and no client is affected.", applyCommand)
	}
	if m.TakeOver {
		m.addStep("Stop the old controller from writing statuses, but keep it running. Otherwise the two controllers overwrite each other's " +
			"addresses. For Traefik, turn off providers.kubernetesIngress.publishedService in its chart.")
		m.addStep("Move the clients: install the new headgate.yaml on each edge host, and restart headgate. It now writes its address into "+
			"the status of your objects, and external-dns updates the DNS records. Without external-dns, "+
			"change the DNS records yourself."+pinnedRecordsNote,
			"install -m 644 headgate.yaml /etc/headgate/headgate.yaml", "systemctl restart headgate", "headgate status --wait")
	} else {
		commands := []string{"headgate status --wait"}
		for _, class := range m.Adoption.Classes {
			commands = append(commands, "headgate compare --old OLD-ADDRESS --new NEW-ADDRESS --class "+class.Name)
		}
		if len(m.Adoption.Gateways) > 0 {
			commands = append(commands, "kubectl get httproutes -A -o yaml | headgate compare --old OLD-ADDRESS --new NEW-ADDRESS -")
		}
		if m.copiesRoutes() {
			commands = append(commands, "headgate compare objects.yaml --old OLD-ADDRESS --new NEW-ADDRESS")
		}
		m.addStep("Compare the responses. headgate now serves your objects beside the old gateway, and writes no status to them.", commands...)
		m.addStep("Move the clients: run this command again with --take-over --force, and follow its plan.")
	}
	m.planDetaching()
	m.addStep("When the old gateway gets no more requests, uninstall it. Keep your Ingresses, routes and Gateways, " +
		"and the Secrets that they name. Keep the CRDs of the old gateway as long as a chart creates objects of those kinds.")
	m.report.Rollback = []report.Step{
		{Text: "Set shadow: true for each class and Gateway in headgate.yaml, and restart headgate. It keeps serving, but writes no status."},
		{Text: "Let the old controller write statuses again, or point the DNS records back at it. Your objects were never changed."},
	}
}

// planDetaching adds the step that turns off followOldGateway. That step must precede any step that deletes objects of the old gateway.
// Otherwise headgate would take the deletion for drift, and make the copies fail closed.
func (m *migration) planDetaching() {
	if m.configFile.FollowOldGateway {
		m.addStep("Detach the copies from their originals before you delete any object of the old gateway, or the copies fail closed. " +
			"To do so, fix the problems that 'headgate status' lists, remove followOldGateway from headgate.yaml, " +
			"and run 'headgate reload' on each edge host.")
	}
}

func (m *migration) copiesRoutes() bool {
	return slices.ContainsFunc(m.Manifests, func(o *framework.Manifest) bool { return o.Kind == "Gateway" })
}

func (m *migration) usesGatewayAPI() bool {
	return !m.hasAdoption() || len(m.Adoption.Gateways) > 0 || m.copiesRoutes()
}
