package ingressnginx

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/config"
	"headgate/config/configmap"
	"headgate/gateway/annotations"
	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/migrate/report"
	"headgate/sync/assemble/routing"
)

// evaluateIngresses computes the routes that headgate would serve with the generated configuration. It then gives each Ingress a
// verdict in the report, relative to ingress-nginx: Alike, Different or NotServed.
//
// m is the migration of one ingress-nginx controller. m.objects holds the Kubernetes objects, and m.file is the generated headgate.yaml.
// This file deals with three kinds of messages:
//   - A fault is an error from parsing a manifest.
//   - A problem is what the headgate daemon would report about an object, such as a missing Service.
//   - A finding is an entry of the migration report. Its Level is one of the three verdicts, and its Lines are suggested commands.
func (m *migration) evaluateIngresses() {
	result := m.buildRoutes()
	// Index the problems by object. Those of an EndpointSlice count for its Service, which is what an Ingress references.
	problems := map[Ref][]problem.Problem{}
	for _, p := range result.Problems {
		ref := Ref{p.Object.Kind, snapshot.Key{Namespace: p.Object.Namespace, Name: p.Object.Name}}
		if slice, isSlice := m.input.objects[ref.Kind][ref.Key].(*snapshot.EndpointSlice); isSlice {
			ref = Ref{"Service", slice.Service}
		}
		problems[ref] = append(problems[ref], p)
	}
	var relevantIngresses []*snapshot.Ingress
	m.built = result
	for _, ing := range m.objects.Ingresses {
		if m.controllerServes(ing) || m.headgateServes(ing.Key) {
			relevantIngresses = append(relevantIngresses, ing)
		}
	}
	comparer := m.newComparison(relevantIngresses, result)
	for _, ing := range relevantIngresses {
		findings := m.problemFindings(ing, problems)
		switch {
		case !m.controllerServes(ing):
			findings = []Finding{
				newDifference(
					"this controller does not serve it, but headgate would, because of its class; give it another class if it must not be served here"),
			}
		case !m.headgateServes(ing.Key) && len(findings) == 0:
			findings = append(findings, Finding{Level: NotServed, Message: "headgate.yaml does not select its class or namespace"})
		}
		m.addVerdict(Ingress{Namespace: ing.Namespace, Name: ing.Name, Origin: ing.Origin, Hosts: ingressHosts(ing)},
			append(findings, comparer.differences(ing)...))
	}
	m.reportFaults()
	m.reviewSettings(problems)
	m.reviewDefaultBackend(relevantIngresses)
	m.countAnnotations(relevantIngresses)
	// Apply the user's --accept options before counting the verdicts.
	m.Accepted.ApplyToRoutes(m.report.Ingresses)
	m.report.Summary = report.Summarize(m.report.Ingresses)
	m.report.Summary.Others = len(m.objects.Ingresses) - len(relevantIngresses)
}

// headgateServes reports whether headgate would serve an Ingress as the replacement for this controller.
func (m *migration) headgateServes(key snapshot.Key) bool {
	// If several controllers are migrated, each has its own class (m.class), and the Ingress must end up in this controller's class.
	if m.class != nil {
		return m.built.ListedClasses[key] == m.class.Name
	}
	_, found := slices.BinarySearchFunc(m.built.Served["Ingress"], key, snapshot.Key.Compare)
	return found
}

func (m *migration) defaultCertificate() string {
	if m.class != nil {
		return m.class.DefaultCertificate
	}
	return m.file.DefaultCertificate
}

// configMaps returns this controller's ConfigMaps that headgate.yaml references.
func (m *migration) configMaps() []snapshot.Key {
	if m.class != nil {
		return config.Config{IngressClasses: []config.IngressClass{*m.class}}.ConfigMaps()
	}
	return m.file.ConfigMaps()
}

// buildRoutes computes routes and problems with the same code as the headgate daemon, and sets m.effective. It assumes that
// ModSecurity is available, because the migration plan installs it. It also assumes that all regular expressions are valid, because
// ingress-nginx compiles them with the same library.
func (m *migration) buildRoutes() *compose.Result {
	// Leave out the objects of the namespaces that the daemon would not watch.
	objects := *m.objects
	if namespaces := m.file.Namespaces; len(namespaces) > 0 {
		objects.Ingresses = slices.DeleteFunc(slices.Clone(objects.Ingresses), func(o *snapshot.Ingress) bool {
			return !slices.Contains(namespaces, o.Namespace)
		})
		objects.Services = slices.DeleteFunc(slices.Clone(objects.Services), func(o *snapshot.Service) bool {
			return !slices.Contains(namespaces, o.Namespace)
		})
	}
	// The effective configuration is headgate.yaml combined with the ingress-nginx ConfigMap. A class may have its own variant.
	applied := configmap.Apply(m.file.Config, &objects, configmap.Kept{}, nil) // without last good values, and without a test by nginx
	m.effective = applied.Config
	if m.class != nil && applied.Config.OfClass[m.class.Name] != nil {
		m.effective = *applied.Config.OfClass[m.class.Name]
	}
	options := routing.BuildOptions(applied.Config)
	options.Firewall.HasModule = true
	options.Firewall.HasCoreRules = true
	options.Firewall.Block = m.effective.ModSecurity.Block
	builder := compose.New(options)
	result := builder.Build(&objects, m.Now)
	// The daemon would now ask nginx to compile the regular expressions. Declare them valid instead, and build again.
	if len(result.UnknownRegexes) > 0 {
		valid := map[string]string{}
		for _, pattern := range result.UnknownRegexes {
			valid[pattern] = "" // no error message
		}
		builder.LearnRegexes(valid)
		result = builder.Build(&objects, m.Now)
	}
	return routing.WithProblems(result, applied.Problems)
}

func (m *migration) addVerdict(ing Ingress, findings []Finding) {
	ing.AddFindings(findings...)
	m.report.Ingresses = append(m.report.Ingresses, ing)
}

// problemFindings converts the problems of an Ingress, and of the objects that it references, into findings for the report.
func (m *migration) problemFindings(ing *snapshot.Ingress, problems map[Ref][]problem.Problem) []Finding {
	var findings []Finding
	references := m.references(ing)
	for _, p := range problems[Ref{"Ingress", ing.Key}] {
		f := m.problemToFinding(p)
		// If the problem concerns a Secret in another namespace, suggest the commands that copy the Secret.
		at := slices.IndexFunc(references, func(r reference) bool {
			return r.Kind == "Secret" && r.Namespace != ing.Namespace && p.Field == annotations.Field(m.fullAnnotationName(r.annotation))
		})
		if at >= 0 {
			f.Lines = m.copySecretCommands(ing, references[at])
		}
		findings = append(findings, f)
	}
	for _, r := range references {
		for _, p := range problems[r.Ref] {
			if r.Kind != "ConfigMap" { // problems of ConfigMaps concern the controller's settings; see reviewSettings
				f := m.problemToFinding(p)
				f.Subject = r.String()
				findings = append(findings, f)
			}
		}
	}
	return findings
}

// copySecretCommands returns the commands that copy a Secret into the namespace of an Ingress and point the annotation at the copy.
// The annotation gets the form namespace/name, which ingress-nginx requires for auth-tls-secret.
func (m *migration) copySecretCommands(ing *snapshot.Ingress, r reference) []string {
	return []string{
		// The jq filter drops all metadata except the name.
		report.Kubectl(r.Namespace, "get", "secret", r.Name, "-o", "json") + " | jq '.metadata |= {name}' | " +
			report.Kubectl(ing.Namespace, "create", "-f", "-"),
		report.Kubectl(ing.Namespace, "annotate", "ingress", ing.Name,
			"--overwrite", m.fullAnnotationName(r.annotation)+"="+ing.Namespace+"/"+r.Name),
	}
}

// problemToFinding converts a problem into a finding. A problem that also exists under ingress-nginx, such as an expired certificate,
// gets the level Alike, because the migration changes nothing about it.
func (m *migration) problemToFinding(p problem.Problem) Finding {
	f := Finding{Level: NotServed, Message: problem.Text(p.Field, p.Message)}
	if p.Warning {
		f.Level = Different
	}
	switch p.Reason {
	case problem.BackendNotFound, problem.SecretNotFound, problem.InvalidConfigMap:
		// p.Missing is the referenced object that was not found. If the input does not contain it at all, the migration is not to blame.
		ref := Ref{Kind: p.Missing.Kind, Key: p.Missing.Key}
		if !p.Missing.IsZero() && !m.input.seen[ref] {
			return m.missingObjectFinding(ref)
		}
	case problem.PathConflict, problem.NoRules:
		f.Level = Alike
	case problem.UnknownAnnotation, problem.UnusedAnnotation, problem.TLSHostUnused, problem.UnusedAddress,
		problem.CertificateMismatch, problem.CertificateExpired, problem.CertificateNotYetValid:
		// These warnings describe the same behaviour in both products, except for a warning about ssl-passthrough.
		if p.Warning && p.Field != annotations.Field(m.fullAnnotationName("ssl-passthrough")) {
			f.Level = Alike
		}
	default:
	}
	if f.Level != Alike && p.Object.Origin == "" { // the object comes from a cluster, not from a file
		f.Lines = []string{report.Kubectl(p.Object.Namespace, "edit", strings.ToLower(p.Object.Kind), p.Object.Name)}
	}
	return f
}

func (m *migration) missingObjectFinding(ref Ref) Finding {
	consequence := "; ingress-nginx lacks it, too"
	if !m.input.fromCluster || m.input.unreadableKinds[ref.Kind] {
		consequence = ", so what depends on it is not checked"
	}
	return Finding{Level: Alike, Message: ref.String() + " " + m.input.describeMissing(ref) + consequence}
}

// faultFindings returns a finding for each error in a manifest, except for Ingresses, which get a verdict instead.
func (in *Input) faultFindings() []Finding {
	var findings []Finding
	for _, ref := range slices.SortedFunc(maps.Keys(in.faults), Ref.compare) {
		for _, f := range in.faults[ref] {
			if ref.Kind != "Ingress" {
				findings = append(findings, Finding{Level: Different, Subject: f.Origin, Message: fmt.Sprintf("%s is left out: %s", ref, f.Message)})
			}
		}
	}
	return findings
}

// reportFaults adds the invalid manifests to the report. An invalid Ingress gets the verdict NotServed.
func (m *migration) reportFaults() {
	m.report.Findings = append(m.report.Findings, m.input.faultFindings()...)
	for ref, faults := range m.input.faults {
		if ref.Kind != "Ingress" {
			continue
		}
		var findings []Finding
		for _, f := range faults {
			findings = append(findings, Finding{Level: NotServed, Message: f.Message})
		}
		m.addVerdict(Ingress{Namespace: ref.Namespace, Name: ref.Name, Origin: faults[0].Origin}, findings)
	}
}

// noticeableIgnoredKeys lists the ConfigMap keys that headgate ignores and whose loss clients or administrators may notice.
const noticeableIgnoredKeys = `main-snippet stream-snippet modsecurity-snippet annotation-value-word-blocklist limit-conn-zone-variable
	forwarded-host-header bind-address use-geoip2 enable-ocsp enable-syslog`

// reviewSettings reports the problems of the ConfigMaps and the default certificate that the controller's flags reference.
func (m *migration) reviewSettings(problems map[Ref][]problem.Problem) {
	for _, key := range m.configMaps() {
		ref := Ref{"ConfigMap", key}
		if !m.input.seen[ref] {
			m.reportMissingConfigMap(ref)
			continue
		}
		for _, p := range problems[ref] {
			f := m.problemToFinding(p)
			name := strings.TrimSuffix(strings.TrimPrefix(p.Field, "data["), "]") // "data[use-geoip2]" gives "use-geoip2".
			isNoticeable := slices.Contains(strings.Fields(noticeableIgnoredKeys), name) && m.configMapValue(name) != "false"
			switch {
			case p.Reason == problem.OverriddenSetting:
				continue // the generated headgate.yaml already explains the override
			case p.Reason == problem.UnusedSetting && !isNoticeable:
				f.Level = Alike
				f.Lines = nil
			case p.Reason == problem.InvalidConfigMap && f.Level == Alike: // the key references a ConfigMap that the input lacks
				f.Level = Different
				f.Message = name + ": " + f.Message
			}
			m.addFinding(f.Level, ref.String(), f.Message, f.Lines...)
		}
	}
	if key, named := config.ParseKey(m.defaultCertificate()); named {
		for _, p := range problems[Ref{"Secret", key}] {
			f := m.problemToFinding(p)
			m.addFinding(f.Level, "--default-ssl-certificate", f.Message, f.Lines...)
		}
	}
}

func (m *migration) reportMissingConfigMap(ref Ref) {
	if m.input.fromCluster && !m.input.unreadableKinds[ref.Kind] {
		m.addFinding(Different, ref.String(), "it does not exist, which headgate reports as a problem; create it empty",
			report.Kubectl(ref.Namespace, "create", "configmap", ref.Name))
		return
	}
	m.addFinding(Different, ref.String(),
		"it is not in the input; headgate will read it, but this report lacks its settings, such as global authentication or ports; add it")
}

// reviewDefaultBackend reports the changes for --default-backend-service. In ingress-nginx, that Service serves both the error pages
// and the requests that match no rule. headgate's errorBackend serves only the error pages.
func (m *migration) reviewDefaultBackend(relevantIngresses []*snapshot.Ingress) {
	const flag = "--default-backend-service"
	key, named := config.ParseKey(m.controller.flag(strings.TrimPrefix(flag, "--")))
	if !named {
		return
	}
	isCatchAll := func(ing *snapshot.Ingress) bool { return ing.Spec.DefaultBackend != nil && len(ing.Spec.Rules) == 0 }
	switch {
	case len(m.file.Namespaces) > 0 && !slices.Contains(m.file.Namespaces, key.Namespace):
		m.addFinding(Different, flag, "its namespace is not watched, so headgate sends its own error pages; move the Service into a watched one")
	case !slices.ContainsFunc(relevantIngresses, isCatchAll):
		// No catch-all Ingress exists, so suggest one.
		port := "80"
		if s := m.input.services[key]; s != nil && len(s.Spec.Ports) > 0 {
			port = itoa(s.Spec.Ports[0].Port)
		}
		m.addFinding(Different, flag,
			"it serves the error pages, but requests that match no rule get headgate's own 404; this Ingress sends it those for unknown hosts",
			report.Kubectl(key.Namespace, "create", "ingress", "default-backend", "--class", m.className(), "--default-backend", key.Name+":"+port))
	}
}

// className returns an IngressClass of the controller.
func (m *migration) className() string {
	if at := slices.IndexFunc(m.objects.IngressClasses, m.ownsClass); at >= 0 {
		return m.objects.IngressClasses[at].Name
	}
	return m.controller.class()
}

// countAnnotations reports, for each known annotation, how many Ingresses use it and how headgate's behavior differs.
func (m *migration) countAnnotations(relevantIngresses []*snapshot.Ingress) {
	prefix := m.fullAnnotationName("") // such as "nginx.ingress.kubernetes.io/"
	counts := map[string]int{}
	for _, ing := range relevantIngresses {
		for fullName := range ing.Annotations {
			if name, hasPrefix := strings.CutPrefix(fullName, prefix); hasPrefix {
				counts[name]++
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		if difference, known := m.CompatibilityNote(name); known {
			m.report.Annotations = append(m.report.Annotations, report.Annotation{Name: name, Ingresses: counts[name], Difference: difference})
		}
	}
}
