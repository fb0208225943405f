package ingressnginx

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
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

func (m *migration) evaluateIngresses() {
	result := m.buildRoutes()
	problems := m.problemsByObject(result.Problems)
	var relevantIngresses []*snapshot.Ingress
	m.built = result
	for _, ing := range m.objects.Ingresses {
		if m.controllerServes(ing) || m.headgateServes(ing.Key) {
			relevantIngresses = append(relevantIngresses, ing)
		}
	}
	comparer := m.newComparison(relevantIngresses, result)
	for _, ing := range relevantIngresses {
		findings := m.findingsOfIngress(ing, problems)
		findings = append(findings, comparer.differences(ing)...)
		if m.blocksAll {
			findings = append(findings, Finding{Level: NotServed, Message: blockKey + " rejects all clients; the installation's findings say why"})
		}
		m.addVerdict(Ingress{Namespace: ing.Namespace, Name: ing.Name, Origin: ing.Origin, Hosts: ingressHosts(ing)}, findings)
	}
	m.reportParseErrors()
	m.reviewSettings(problems)
	m.reviewDefaultBackend(relevantIngresses)
	m.countAnnotations(relevantIngresses)
	m.Accepted.ApplyToRoutes(m.report.Ingresses)
	m.report.Summary = report.Summarize(m.report.Ingresses)
	m.report.Summary.Others = len(m.objects.Ingresses) - len(relevantIngresses)
}

// A problem of an EndpointSlice counts for its Service, because an Ingress references the Service.
func (m *migration) problemsByObject(all []problem.Problem) map[Ref][]problem.Problem {
	problems := map[Ref][]problem.Problem{}
	for _, p := range all {
		ref := Ref{p.Object.Kind, snapshot.Key{Namespace: p.Object.Namespace, Name: p.Object.Name}}
		if slice, isSlice := m.input.objects[ref.Kind][ref.Key].(*snapshot.EndpointSlice); isSlice {
			ref = Ref{"Service", slice.Service}
		}
		problems[ref] = append(problems[ref], p)
	}
	return problems
}

func (m *migration) findingsOfIngress(ing *snapshot.Ingress, problems map[Ref][]problem.Problem) []Finding {
	if !m.controllerServes(ing) {
		return []Finding{newDifference(
			"this controller does not serve it, but headgate would, because of its class; give it another class if it must not be served here")}
	}
	findings := m.problemFindings(ing, problems)
	// If headgate does not serve the Ingress, and no problem explains why, the Ingress is outside the classes or namespaces of headgate.yaml.
	if len(findings) == 0 && !m.headgateServes(ing.Key) {
		return []Finding{{Level: NotServed, Message: "headgate.yaml does not select the class or namespace of this Ingress"}}
	}
	return findings
}

func (m *migration) headgateServes(key snapshot.Key) bool {
	if m.class != nil {
		return m.built.ListedClasses[key] == m.class.Name
	}
	_, found := slices.BinarySearchFunc(m.built.ServedObjects["Ingress"], key, snapshot.Key.Compare)
	return found
}

func (m *migration) defaultCertificate() string {
	if m.class != nil {
		return m.class.DefaultCertificate
	}
	return m.file.DefaultCertificate
}

func (m *migration) configMaps() []snapshot.Key {
	if m.class != nil {
		onlyThisClass := config.Config{IngressClasses: []config.IngressClass{*m.class}}
		return onlyThisClass.ConfigMaps()
	}
	return m.file.ConfigMaps()
}

// buildRoutes computes routes and problems with the same code as the headgate daemon, and sets m.effective. It assumes that
// ModSecurity is available, because the migration plan installs it. It also assumes that all regular expressions are valid, because
// ingress-nginx compiles them with the same library.
func (m *migration) buildRoutes() *compose.Result {
	objects := *m.objects
	if namespaces := m.file.Namespaces; len(namespaces) > 0 {
		objects.Ingresses = slices.DeleteFunc(slices.Clone(objects.Ingresses), func(o *snapshot.Ingress) bool {
			return !slices.Contains(namespaces, o.Namespace)
		})
		objects.Services = slices.DeleteFunc(slices.Clone(objects.Services), func(o *snapshot.Service) bool {
			return !slices.Contains(namespaces, o.Namespace)
		})
	}
	// The daemon also passes the last valid settings to fall back on, and a function that tests the settings with nginx. Neither exists here.
	applied := configmap.Apply(m.file.Config, &objects, configmap.Kept{}, nil)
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
	if len(result.UnvalidatedRegexes) > 0 {
		errorByPattern := map[string]string{}
		for _, pattern := range result.UnvalidatedRegexes {
			errorByPattern[pattern] = ""
		}
		builder.StoreRegexVerdicts(errorByPattern)
		result = builder.Build(&objects, m.Now)
	}
	return routing.WithProblems(result, applied.Problems)
}

func (m *migration) addVerdict(ing Ingress, findings []Finding) {
	ing.AddFindings(findings...)
	m.report.Ingresses = append(m.report.Ingresses, ing)
}

func (m *migration) problemFindings(ing *snapshot.Ingress, problems map[Ref][]problem.Problem) []Finding {
	var findings []Finding
	references := m.references(ing)
	for _, p := range problems[Ref{"Ingress", ing.Key}] {
		f := m.problemToFinding(p)
		secretIndex := slices.IndexFunc(references, func(r reference) bool {
			isSecretElsewhere := r.Kind == "Secret" && r.Namespace != ing.Namespace
			return isSecretElsewhere && p.Field == annotations.Field(m.fullAnnotationName(r.annotation))
		})
		if secretIndex >= 0 {
			f.Lines = m.copySecretCommands(ing, references[secretIndex])
		}
		findings = append(findings, f)
	}
	for _, r := range references {
		if r.Kind == "ConfigMap" {
			continue // reviewSettings reports the problems of ConfigMaps.
		}
		for _, p := range problems[r.Ref] {
			f := m.problemToFinding(p)
			f.Subject = r.String()
			findings = append(findings, f)
		}
	}
	return findings
}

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

// A problem that also exists under ingress-nginx, such as an expired certificate, gets the level Alike, because the migration changes
// nothing about it.
func (m *migration) problemToFinding(p problem.Problem) Finding {
	// If the input lacks the referenced object too, the migration has not caused the problem.
	isAboutReference := p.Reason == problem.BackendNotFound || p.Reason == problem.SecretNotFound || p.Reason == problem.InvalidConfigMap
	missing := Ref{Kind: p.Missing.Kind, Key: p.Missing.Key}
	inputLacksObject := !p.Missing.IsZero() && !m.input.seen[missing]
	if isAboutReference && inputLacksObject {
		return m.missingObjectFinding(missing)
	}
	f := Finding{Level: NotServed, Message: problem.Text(p.Field, p.Message)}
	if m.alsoAffectsIngressNginx(p) {
		f.Level = Alike
	} else if p.Warning {
		f.Level = Different
	}
	// An object from a file, which has an Origin, is edited in that file instead.
	if f.Level != Alike && p.Object.Origin == "" {
		f.Lines = []string{report.Kubectl(p.Object.Namespace, "edit", strings.ToLower(p.Object.Kind), p.Object.Name)}
	}
	return f
}

func (m *migration) alsoAffectsIngressNginx(p problem.Problem) bool {
	switch p.Reason {
	case problem.PathConflict, problem.NoRules:
		return true
	case problem.UnknownAnnotation, problem.UnusedAnnotation, problem.TLSHostUnused, problem.UnusedAddress, problem.MissingGroup,
		problem.CertificateMismatch, problem.CertificateExpired, problem.CertificateNotYetValid, problem.IntermediateMissing, problem.LiteralPath:
		// These warnings describe the same behaviour in both products. A warning about the annotation ssl-passthrough is an exception, and always
		// needs a review.
		isAboutPassthrough := p.Field == annotations.Field(m.fullAnnotationName("ssl-passthrough"))
		return p.Warning && !isAboutPassthrough
	default:
		return false
	}
}

func (m *migration) missingObjectFinding(ref Ref) Finding {
	consequence := "; it is missing for ingress-nginx too"
	if !m.input.fromCluster || m.input.unreadableKinds[ref.Kind] {
		consequence = ", so the objects that depend on it are not checked"
	}
	return Finding{Level: Alike, Message: ref.String() + " " + m.input.describeMissing(ref) + consequence}
}

func (in *Input) parseErrorFindings() []Finding {
	var findings []Finding
	for _, ref := range slices.SortedFunc(maps.Keys(in.parseErrors), Ref.compare) {
		for _, f := range in.parseErrors[ref] {
			if ref.Kind != "Ingress" {
				findings = append(findings, Finding{Level: Different, Subject: f.Origin, Message: fmt.Sprintf("%s is left out: %s", ref, f.Message)})
			}
		}
	}
	return findings
}

func (m *migration) reportParseErrors() {
	m.report.Findings = append(m.report.Findings, m.input.parseErrorFindings()...)
	for ref, faults := range m.input.parseErrors {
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

func (m *migration) reviewSettings(problems map[Ref][]problem.Problem) {
	for _, key := range m.configMaps() {
		ref := Ref{"ConfigMap", key}
		if !m.input.seen[ref] {
			m.reportMissingConfigMap(ref)
			continue
		}
		for _, p := range problems[ref] {
			m.reviewConfigMapProblem(ref, p)
		}
	}
	if key, named := config.ParseKey(m.defaultCertificate()); named {
		for _, p := range problems[Ref{"Secret", key}] {
			f := m.problemToFinding(p)
			m.addFinding(f.Level, "--default-ssl-certificate", f.Message, f.Lines...)
		}
	}
}

func (m *migration) reviewConfigMapProblem(configMap Ref, p problem.Problem) {
	if p.Reason == problem.OverriddenSetting {
		return // the generated headgate.yaml already explains the override
	}
	f := m.problemToFinding(p)
	key := strings.TrimSuffix(strings.TrimPrefix(p.Field, "data["), "]")
	// Nothing is lost if the value of an ignored key is "false".
	isNoticeable := slices.Contains(strings.Fields(noticeableIgnoredKeys), key) && m.configMapValue(key) != "false"
	if p.Reason == problem.UnusedSetting && !isNoticeable {
		f.Level = Alike
		f.Lines = nil
	}
	// Suppose that the key add-headers names another ConfigMap, which the input lacks. problemToFinding makes a missing object a mere note
	// (Alike). Raise that to Different, because a key of the controller's ConfigMap affects all Ingresses.
	if p.Reason == problem.InvalidConfigMap && f.Level == Alike {
		f.Level = Different
		f.Message = key + ": " + f.Message
	}
	port, _ := strconv.Atoi(key)
	if p.Reason == problem.PortConflict && slices.Contains(m.file.ReservedPorts, port) && len(m.file.VIP.Addresses) == 0 {
		f.Message += "; for a VIP, give --set vip.addresses=ADDRESS --set vip.interface=INTERFACE"
	}
	m.addFinding(f.Level, configMap.String(), f.Message, f.Lines...)
}

func (m *migration) reportMissingConfigMap(ref Ref) {
	if m.input.fromCluster && !m.input.unreadableKinds[ref.Kind] {
		m.addFinding(Different, ref.String(), "it does not exist, which headgate reports as a problem; create it without any data",
			report.Kubectl(ref.Namespace, "create", "configmap", ref.Name))
		return
	}
	m.addFinding(Different, ref.String(),
		"it is not in the input; headgate will read it, but this report lacks its settings, such as global authentication or ports; add it")
}

// In ingress-nginx, --default-backend-service serves both the error pages and the requests that match no rule. headgate's errorBackend
// serves only the error pages.
func (m *migration) reviewDefaultBackend(relevantIngresses []*snapshot.Ingress) {
	const flag = "--default-backend-service"
	key, named := config.ParseKey(m.controller.flag(strings.TrimPrefix(flag, "--")))
	if !named {
		return
	}
	isCatchAll := func(ing *snapshot.Ingress) bool { return ing.Spec.DefaultBackend != nil && len(ing.Spec.Rules) == 0 }
	isInWatchedNamespace := len(m.file.Namespaces) == 0 || slices.Contains(m.file.Namespaces, key.Namespace)
	switch {
	case !isInWatchedNamespace:
		m.addFinding(Different, flag,
			"its namespace is not watched, so headgate sends its own error pages; move the Service into a watched namespace")
	case !slices.ContainsFunc(relevantIngresses, isCatchAll):
		port := "80"
		if s := m.input.services[key]; s != nil && len(s.Spec.Ports) > 0 {
			port = itoa(s.Spec.Ports[0].Port)
		}
		m.addFinding(Different, flag,
			"this Service serves the error pages, but requests that match no rule get headgate's own 404; "+
				"to send it the requests for unknown hosts, apply this Ingress",
			report.Kubectl(key.Namespace, "create", "ingress", "default-backend", "--class", m.className(), "--default-backend", key.Name+":"+port))
	}
}

func (m *migration) className() string {
	if at := slices.IndexFunc(m.objects.IngressClasses, m.ownsClass); at >= 0 {
		return m.objects.IngressClasses[at].Name
	}
	return m.controller.ingressClassFlag()
}

func (m *migration) countAnnotations(relevantIngresses []*snapshot.Ingress) {
	prefix := m.fullAnnotationName("")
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
