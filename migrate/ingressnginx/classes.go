package ingressnginx

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/config"
	"headgate/gateway/annotations"
	"headgate/gateway/snapshot"
	"headgate/migrate/report"
	"headgate/migrate/settings"
)

// groupMigration migrates several ingress-nginx controllers to one group of edge hosts, the machines that run headgate. Each
// controller becomes a class: an entry of ingressClasses in headgate.yaml, with its own addresses.
type groupMigration struct {
	// The embedded migration holds the merged headgate.yaml and the group's report. Some settings of nginx cannot differ between classes. They
	// come from the ConfigMap of one controller, the "primary" one, which is the controller of the embedded migration.
	*migration
	parts []*migration
}

func migrateGroup(in *Input, controllers []*controller, options Options) (*Report, error) {
	g := &groupMigration{}
	objects := in.snapshot()
	for _, old := range controllers {
		part := newMigration(in, objects, old, options)
		// newMigration starts each report with in.findings, the findings about the input files. Cut them off, so that they appear only once, in
		// the group's report.
		part.report.Findings = part.report.Findings[len(in.findings):]
		part.class = &config.IngressClass{} // makes deriveKeys put the per-class settings here
		part.deriveKeys()
		g.parts = append(g.parts, part)
	}
	g.migration = newMigration(in, objects, g.primary().controller, options)
	if err := g.configureClasses(); err != nil {
		return nil, err
	}
	for _, part := range g.parts {
		part.file = g.file
		part.review()
		g.mergeReport(part)
	}
	g.planGroup()
	return g.finish()
}

// primary returns the migration of the controller whose ConfigMap supplies nginx's global settings. It prefers a controller that trusts no
// proxy in front of it. Otherwise that trust would extend to all classes, and their clients could forge their IP addresses.
func (g *groupMigration) primary() *migration {
	if at := slices.IndexFunc(g.parts, func(part *migration) bool { return !part.trustsProxy() }); at >= 0 {
		return g.parts[at]
	}
	return g.parts[0]
}

func (g *groupMigration) configureClasses() error {
	if err := g.checkCompatible(); err != nil {
		return err
	}
	g.mergeKeys()
	if name := g.controller.flag("configmap"); name != "" {
		g.setKey("compat.ingressNginx.configMap", "the settings that apply to all classes come from "+g.controller.String(), name)
	}
	// Move the findings to the group before applying --set, because an override can resolve a finding.
	for _, part := range g.parts {
		g.report.Findings = append(g.report.Findings, part.report.Findings...)
		part.report.Findings = nil
	}
	if err := g.applyOverrides(); err != nil {
		return err
	}
	if err := g.assignAddresses(); err != nil {
		return err
	}
	var classes []config.IngressClass
	for _, part := range g.parts {
		g.dropAmbiguousNames(part)
		classes = append(classes, *part.class)
	}
	if err := g.file.DeriveClasses("one class for each controller; a class is served only on its own addresses", classes); err != nil {
		return fmt.Errorf("the controllers cannot share one configuration; correct this, or move one with --controller:\n%w", err)
	}
	if err := g.addSharedPool(g.parts...); err != nil {
		return err
	}
	g.report.Settings = g.file.Finish()
	return nil
}

// checkCompatible returns an error if two controllers cannot share a configuration, because an Ingress could then be served without
// its access control or on the wrong address.
func (g *groupMigration) checkCompatible() error {
	for i, a := range g.parts {
		for _, b := range g.parts[:i] {
			if conflict := g.conflictBetween(a, b); conflict != "" {
				return fmt.Errorf("%s and %s %s, so they cannot share edge hosts; choose one:%s",
					b.controller, a.controller, conflict, g.input.listControllers())
			}
		}
	}
	return nil
}

func (g *groupMigration) conflictBetween(a, b *migration) string {
	isServedByBoth := func(c *snapshot.IngressClass) bool { return a.ownsClass(c) && b.ownsClass(c) }
	switch {
	case a.controller.flag("annotations-prefix") != b.controller.flag("annotations-prefix"):
		return "have different values of --annotations-prefix"
	case slices.ContainsFunc(g.objects.IngressClasses, isServedByBoth):
		return "serve the same IngressClass"
	case a.class.Name == b.class.Name:
		return "have the same class"
	}
	return ""
}

func (g *groupMigration) mergeKeys() {
	var keys []string
	for _, part := range g.parts {
		for _, key := range part.file.Keys() {
			if !slices.Contains(keys, key) {
				keys = append(keys, key)
			}
		}
	}
	for _, key := range keys {
		g.mergeKey(key)
	}
}

// The origin of a key is a text that explains where its value comes from.
func (g *groupMigration) mergeKey(key string) {
	var origin string
	var valuesOfParts [][]string
	var partsWithoutKey []*migration
	for _, part := range g.parts {
		partOrigin, partValues := part.file.Lookup(key)
		if partOrigin == "" {
			partsWithoutKey = append(partsWithoutKey, part)
			continue
		}
		origin = cmp.Or(origin, partOrigin)
		valuesOfParts = append(valuesOfParts, partValues)
	}
	withoutRepeats := slices.CompactFunc(slices.Clone(valuesOfParts), slices.Equal)
	hasOneValue := len(withoutRepeats) == 1
	agreed := len(partsWithoutKey) == 0 && hasOneValue
	switch {
	case agreed:
		g.setKey(key, origin, valuesOfParts[0]...)
	case key == "sharedConfigMaps", key == "proxy.workerProcesses":
		// Take the union of the values. That also works for proxy.workerProcesses, which is not a list: every controller that sets it derives the
		// same value, "0" (one worker per core).
		g.setKey(key, origin, sortedUnique(slices.Concat(valuesOfParts...))...)
	case key == "namespaces":
		if len(partsWithoutKey) == 0 { // a controller without the key watches all namespaces
			g.setKey(key, "the namespaces of all controllers", sortedUnique(slices.Concat(valuesOfParts...))...)
		}
		g.addFinding(Different, key, "the controllers watch different namespaces, but headgate has one list for all classes; "+
			"an Ingress of any watched namespace can then use any class, so restrict the classes with an admission policy if that matters")
	case key == "snippets":
		g.askToIgnoreSnippets()
	default:
		g.askForKey(key, Different, key, fmt.Sprintf("the controllers need different values (%s), but headgate has one for all classes; "+
			"headgate.yaml has the default, so choose a value with --set %s=VALUE", origin, key))
	}
}

// askToIgnoreSnippets handles the case that only some controllers run the nginx snippets of Ingresses. Setting the key "snippets" in
// headgate.yaml would turn snippets off for all classes. Instead, for each controller that runs no snippets, it asks the user to forbid
// them in that controller's ConfigMap.
func (g *groupMigration) askToIgnoreSnippets() {
	for _, part := range g.parts {
		configMap, _ := config.ParseKey(part.class.ConfigMap)
		if part.file.Snippets != config.IgnoreSnippets {
			continue
		}
		patch := report.CompactJSON(jsonObject{"data": jsonObject{"allow-snippet-annotations": "false"}})
		g.addFinding(Different, part.controller.String(),
			"this controller ignores the snippets of Ingresses, but headgate translates them unless the ConfigMap forbids it",
			report.Kubectl(configMap.Namespace, "patch", "configmap", cmp.Or(configMap.Name, "CONFIGMAP"), "--type", "merge", "-p", patch))
	}
}

func (g *groupMigration) assignAddresses() error {
	for _, pair := range g.ClassAddresses {
		name, text, _ := strings.Cut(pair, "=")
		at := slices.IndexFunc(g.parts, func(part *migration) bool { return part.class.Name == name })
		address, err := netip.ParseAddr(text)
		if at < 0 || err != nil {
			return fmt.Errorf("--class-address %s: write CLASS=ADDRESS, such as %s=192.0.2.10", pair, g.parts[0].class.Name)
		}
		g.parts[at].class.Addresses = append(g.parts[at].class.Addresses, address)
	}
	for i, part := range g.parts {
		class := part.class
		if len(class.Addresses) > 0 {
			continue
		}
		advice := "give --class-address " + class.Name + "=ADDRESS"
		class.Addresses = part.movableAddresses()
		if len(class.Addresses) > 0 {
			g.addFinding(Alike, "class "+class.Name,
				"this class uses the addresses of "+part.exposure.subject()+", so it gets requests only after those addresses move to headgate; "+
					"to test it on a free address first, "+advice)
			continue
		}
		// A class without an address would be served together with the other classes. The placeholder comes from 198.51.100.0/24, which is
		// reserved for documentation.
		class.Addresses = []netip.Addr{netip.AddrFrom4([4]byte{198, 51, 100, byte(i + 1)})}
		g.addFinding(NotServed, "class "+class.Name, "the address of this class is unknown, so headgate.yaml has a placeholder; "+advice)
	}
	return nil
}

// movableAddresses are the addresses of the controller's Service that an edge host could take over.
func (m *migration) movableAddresses() []netip.Addr {
	if m.exposure.service == nil || m.exposure.isCloudLoadBalancer() {
		return nil
	}
	var all []netip.Addr
	for _, text := range sortedUnique(externalAddresses(m.exposure.service)) {
		if a, err := netip.ParseAddr(text); err == nil {
			all = append(all, a)
		}
	}
	return all
}

// dropAmbiguousNames keeps a class from claiming Ingresses that another controller serves too. For example, the controllers "public"
// and "internal" may both have the default --ingress-class=nginx, so "nginx" must not be an alias of either. The same goes for the
// Ingresses without a class. Not serving such an Ingress is safer than guessing, which could put an internal one on a public address.
func (g *groupMigration) dropAmbiguousNames(part *migration) {
	others := slices.DeleteFunc(slices.Clone(g.parts), func(other *migration) bool { return other == part })
	part.class.Aliases = slices.DeleteFunc(part.class.Aliases, func(name string) bool {
		usesName := func(other *migration) bool {
			return other.class.Name == name || other.controller.ingressClassFlag() == name
		}
		return slices.ContainsFunc(others, usesName)
	})
	const classless = "watch-ingress-without-class"
	servesClassless := func(m *migration) bool { return m.controller.flagEnabled(classless) }
	if servesClassless(part) && slices.ContainsFunc(others, servesClassless) {
		part.class.WatchIngressWithoutClass = false
		g.addFinding(Different, "--"+classless,
			"several controllers serve the Ingresses without a class, and headgate gives each Ingress only one; "+
				"write spec.ingressClassName into those Ingresses")
	}
}

func (g *groupMigration) mergeReport(part *migration) {
	merged := &g.report
	for _, f := range part.report.Findings {
		if !slices.ContainsFunc(merged.Findings, func(known Finding) bool { return known.Subject == f.Subject && known.Message == f.Message }) {
			merged.Findings = append(merged.Findings, f)
		}
	}
	for _, ing := range part.report.Ingresses {
		at := slices.IndexFunc(merged.Ingresses, func(known Ingress) bool { return known.Namespace == ing.Namespace && known.Name == ing.Name })
		if at < 0 {
			merged.Ingresses = append(merged.Ingresses, ing)
		} else if !part.headgateServes(snapshot.Key{Namespace: ing.Namespace, Name: ing.Name}) {
			// Two controllers serve this Ingress today, but headgate gives it only one class, and that is the other controller's. The clients of
			// this controller (part) lose the Ingress, so show this controller's verdict.
			merged.Ingresses[at] = ing
		}
	}
	for _, a := range part.report.Annotations {
		if at := slices.IndexFunc(merged.Annotations, func(known report.Annotation) bool { return known.Name == a.Name }); at >= 0 {
			merged.Annotations[at].Ingresses += a.Ingresses
		} else {
			merged.Annotations = append(merged.Annotations, a)
		}
	}
	merged.Controllers = append(merged.Controllers, part.describeController())
	merged.Summary = report.Summarize(merged.Ingresses)
	merged.Summary.Others = max(0, len(g.objects.Ingresses)-len(merged.Ingresses)) // the Ingresses of none of these controllers
	if part.controller == g.controller {
		g.effective = part.effective
	}
}

// planGroup writes the migration steps and their rollback. headgate takes over writing the status of all Ingresses in one step,
// because status.enabled applies to all classes. The clients then move one class at a time.
func (g *groupMigration) planGroup() {
	g.planManualChanges()
	var comparisons []string
	var statusStep, statusRollback Step
	for _, part := range g.parts {
		comparisons = append(comparisons, part.compareCommand()+" --class "+part.class.Name)
		if part.controller.flagEnabled("update-status") {
			// Merge the steps of all controllers into one: its text is the same for all, and its commands (Lines) are concatenated.
			forward, rollback := part.statusSteps()
			statusStep = Step{Text: forward.Text, Lines: append(statusStep.Lines, forward.Lines...)}
			statusRollback = Step{Text: rollback.Text, Lines: append(statusRollback.Lines, rollback.Lines...)}
		}
	}
	g.planSideBySide(comparisons...)
	g.planForEachClass((*migration).planNamesOfSharers)
	if statusStep.Text != "" {
		g.addStep(statusStep, statusRollback)
	}
	g.planForEachClass((*migration).planClientCutover)
	g.planForEachClass((*migration).planRemoval)
}

func (g *groupMigration) planForEachClass(addSteps func(*migration)) {
	for _, part := range g.parts {
		part.report.Plan = nil
		part.report.Rollback = nil
		addSteps(part)
		g.report.Plan = append(g.report.Plan, prefixWithClass(part.class.Name, part.report.Plan)...)
		// A rollback undoes the last step first, so new rollback steps go in front.
		g.report.Rollback = append(prefixWithClass(part.class.Name, part.report.Rollback), g.report.Rollback...)
	}
}

func prefixWithClass(name string, steps []Step) []Step {
	for i := range steps {
		steps[i].Text = "Class " + name + ": " + steps[i].Text
	}
	return steps
}

func (m *migration) setClass() {
	class := m.class
	class.Name = m.className()
	for _, other := range m.objects.IngressClasses {
		if m.ownsClass(other) && other.Name != class.Name {
			class.Aliases = append(class.Aliases, other.Name)
		}
	}
	// The controller also serves the Ingresses whose annotation kubernetes.io/ingress.class equals its flag --ingress-class. So that value may
	// have to become an alias of the class.
	annotationClass := m.controller.ingressClassFlag()
	hasThatAnnotation := func(ing *snapshot.Ingress) bool { return ing.Annotations[annotations.IngressClass] == annotationClass }
	hasThatName := func(c *snapshot.IngressClass) bool { return c.Name == annotationClass }
	// The default value, "nginx", matters only if some Ingress has it in that annotation.
	isRelevant := annotationClass != defaultClass || slices.ContainsFunc(m.objects.Ingresses, hasThatAnnotation)
	// Add no alias if an IngressClass has that name. If that IngressClass is this controller's, its name has been added above. If it is
	// another controller's, the alias would capture that controller's Ingresses, because an alias also matches spec.ingressClassName.
	if isRelevant && !slices.ContainsFunc(m.objects.IngressClasses, hasThatName) {
		class.Aliases = append(class.Aliases, annotationClass)
	}
	class.WatchIngressWithoutClass = m.controller.flagEnabled("watch-ingress-without-class")
	class.PublishAddresses = settings.SplitList(m.controller.flag("publish-status-address"))
	class.ConfigMap = m.controller.flag("configmap")
	class.DefaultCertificate = m.controller.flag("default-ssl-certificate")
}

// restrictClass turns the source ranges of the controller's Service into an EdgePolicy for its class. The key block.cidrs cannot be used
// for that, because it applies to all classes. reason becomes the beginning of the finding's message.
func (m *migration) restrictClass(allowed []netip.Prefix, reason string) {
	// The policy goes into headgate's own namespace, which is the namespace of its Lease.
	key := snapshot.Key{Namespace: m.file.Status.LeaseNamespace, Name: m.class.Name + "-source-ranges"}
	m.class.Policies = append(m.class.Policies, config.DefaultPolicy{Use: key.String()})
	spec := jsonObject{"clients": jsonObject{"allow": allowed}}
	manifest := report.CompactJSON(jsonObject{
		"apiVersion": snapshot.PolicyGroup + "/" + snapshot.PolicyVersion, "kind": snapshot.KindEdgePolicy,
		"metadata": jsonObject{"namespace": key.Namespace, "name": key.Name}, "spec": spec,
	})
	m.addFinding(Different, m.exposure.subject(),
		reason+"class "+m.class.Name+" returns 503 until you create this policy, which rejects all other HTTP clients with 403; "+
			"note that a policy turns TLS passthrough off",
		"headgate crd | kubectl apply -f -", "echo '"+manifest+"' | kubectl apply -f -")

	// Add the policy to the known objects, so that the Ingresses are evaluated as if the user had already created it.
	kind, _ := snapshot.KindNamed(snapshot.KindEdgePolicy)
	policy := &snapshot.EdgePolicy{Key: key, Spec: json.RawMessage(report.CompactJSON(spec))}
	kind.Patch(m.objects, map[snapshot.Key]snapshot.Object{key: policy})
}
