package convert

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/config"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/report"
	"headgate/ops/lint"
)

// Each Gateway is linted separately, because it will have its own address.
func (m *migration) validateOutput(ctx context.Context) {
	dependencies := m.dependencyFiles()
	m.validateAdopted(ctx, dependencies)
	output := m.newLintedOutput(dependencies)
	for _, at := range output.gateways {
		gateway := output.byFile[output.files[at].Name]
		lintConfig := m.configFile.Config
		// These two settings refer to the adopted Gateways and to the old gateway's objects. Neither is among the linted files, so remove the
		// settings.
		lintConfig.Gateways = nil
		lintConfig.FollowOldGateway = false
		if gateway.WhyOwnAddress != "" {
			// The real pool is not known yet, so use a made-up one. It is large, because lint also gives an address to each Gateway that a route
			// references but that is not among the files.
			lintConfig.LoadBalancer.Pools = []config.Pool{{Name: framework.Pool, Addresses: []string{"198.51.100.0/24"}}}
		}
		result := lint.Run(ctx, output.filesOf(at), lint.Options{Config: lintConfig, GatewayClass: m.GatewayClass}, m.Now)
		for _, f := range result.Findings {
			if o := output.byFile[f.File]; o != nil {
				m.addGeneratedFinding(o, f)
			}
		}
	}
}

func (m *migration) servedObjects() (all []*framework.Object) {
	for _, o := range m.Manifests {
		all = append(all, framework.NewObject("", o.Map(), o.Namespace))
	}
	if m.hasAdoption() {
		all = append(all, m.Adoption.Objects()...)
	}
	return all
}

// dependencyFiles returns the input objects that the output may reference. As an approximation, an object counts as referenced if its
// name appears as a word anywhere in the output.
func (m *migration) dependencyFiles() (files []lint.File) {
	possibleNames := map[string]bool{}
	referencedSecrets := map[snapshot.Key]bool{}
	for _, o := range m.servedObjects() {
		collectPossibleNames(o.Copy(), possibleNames)
		const topLevel = ""
		collectSecretRefs(o.Copy(), topLevel, o.Namespace, referencedSecrets)
	}
	add := func(manifest framework.Map) {
		files = append(files, lint.File{Name: fmt.Sprint("input-", len(files)), Content: []byte(report.CompactJSON(manifest))})
	}
	// Add the Services that the migration changes before their originals, because lint uses the first of two objects with the same name.
	for _, service := range m.patchedServices {
		add(service)
	}
	for _, s := range m.secretManifests() {
		add(s.Map())
	}
	for _, key := range slices.SortedFunc(maps.Keys(referencedSecrets), snapshot.Key.Compare) {
		if _, usable := m.in.SecretData(key); usable {
			add(m.in.Secret(key).Copy())
		}
		if o := m.in.Secret(key); o != nil && !framework.IsReadable(o) {
			m.addGeneralFinding(report.NotServed, o.String(),
				"headgate reads only Secrets of type Opaque or kubernetes.io/tls, so the routes that use this one fail closed; "+
					"recreate the Secret with one of these types")
		}
	}

	// Policies of other products, ReferenceGrants and BackendTLSPolicies are always added, because they apply without being referenced.
	for _, k := range framework.Kinds(m.Options.Products) {
		_, isForeignPolicy := snapshot.ForeignKind(k.Group+"/v1", k.Kind)
		_, isForeignFilter := snapshot.ForeignFilterKind(k.Group+"/v1", k.Kind)
		appliesWithoutReference := isForeignPolicy || k.Kind == "ReferenceGrant" || k.Kind == "BackendTLSPolicy"
		neededByAdopted := isForeignFilter && m.hasAdoption()
		canBeReferenced := slices.Contains([]string{"Service", "ConfigMap", "Namespace", "EdgePolicy"}, k.Kind)
		for _, o := range m.in.Objects(k.Kind) {
			if o.Group != k.Group {
				continue
			}
			isReferenced := canBeReferenced && possibleNames[o.Name]
			if appliesWithoutReference || neededByAdopted || isReferenced {
				add(o.Copy())
			}
		}
	}
	return files
}

func collectPossibleNames(manifest framework.Map, names map[string]bool) {
	isSeparator := func(r rune) bool { return strings.ContainsRune("/,: ", r) }
	mapStrings(manifest, func(text string) string {
		for _, word := range strings.FieldsFunc(text, isSeparator) {
			firstLabel, _, _ := strings.Cut(word, ".")
			names[word] = true
			names[firstLabel] = true
		}
		return text // mapStrings is only used to visit the strings.
	})
}

func collectSecretRefs(value any, fieldName, namespace string, found map[snapshot.Key]bool) {
	switch value := value.(type) {
	case framework.Map:
		name, _ := value["name"].(string)
		refNamespace, _ := value["namespace"].(string)
		if strings.Contains(strings.ToLower(fieldName), "certificateref") && value["kind"] != "ConfigMap" {
			found[snapshot.Key{Namespace: cmp.Or(refNamespace, namespace), Name: name}] = true
		}
		for innerKey, inner := range value {
			collectSecretRefs(inner, innerKey, namespace, found)
		}
	case []any:
		for _, inner := range value {
			collectSecretRefs(inner, fieldName, namespace, found)
		}
	case string:
		if fieldName == "secret" { // an EdgePolicy names its Secrets in fields called "secret"
			found[snapshot.Key{Namespace: namespace, Name: value}] = true
		}
	}
}

func (m *migration) levelOfLintFinding(linted lint.Finding) (level report.Level, isReported bool) {
	reason := problem.Reason(linted.Reason)
	missesObjectOtherThanPolicy := !linted.Missing.IsZero() && reason != problem.PolicyNotFound
	switch {
	case linted.Missing.Kind == "Gateway", linted.Missing.Kind == "ListenerSet":
		return level, false // The route has another parent too, which is linted in its own run.
	case linted.Severity == lint.Error, reason == "RefNotPermitted", reason == problem.PortNotFound, reason == problem.PolicyNotShared:
		return report.NotServed, true
	case linted.Missing.Key.Name == framework.ClosedPolicy:
		return level, false // The migration references this missing policy on purpose, to make the route fail closed, and has reported that.
	case reason == problem.PolicyNotReady, reason == problem.CertificateNotIssued,
		reason == "NoValidCACertificate", reason == problem.UnresolvedExternalName:
		return level, false // Only the running daemon can tell whether this is a real problem.
	case reason == problem.BackendNotFound, reason == problem.SecretNotFound, missesObjectOtherThanPolicy:
		// A referenced object is missing. The level Alike makes that a mere note, and even the note is left out unless the cluster will
		// really lack the object.
		return report.Alike, m.checkReallyMissing(linted.Missing)
	case reason == problem.DoubtfulInput && linted.Field == "":
		// Such a warning without a field is about an old API version. That is harmless, because the cluster evidently serves the version.
		return report.Alike, true
	case reason == "NotAllowedByListeners":
		// This finding is a warning, because errors were handled above. It only means that lint does not know the labels of the route's
		// namespace, by which a listener may select its routes.
		return report.Alike, true
	default:
		return report.Different, true
	}
}

// checkReallyMissing reports whether an object that lint did not find will also be missing in the cluster. That can only be known if the
// input was read from the cluster. If it comes from files, the object is assumed to exist, and the report gets a general note about that.
func (m *migration) checkReallyMissing(missing problem.Ref) bool {
	if !m.in.IsFromCluster {
		m.addGeneralFinding(report.Alike, "the input",
			"routes refer to Services, Secrets or ConfigMaps that are not in the input; this report assumes that they exist")
		return false
	}
	isMissingSecret := func(s framework.Secret) bool { return missing == problem.Ref{Kind: "Secret", Key: s.Key} }
	isCreatedByPlan := slices.ContainsFunc(m.Secrets, isMissingSecret)
	return !isCreatedByPlan
}

func (m *migration) inputRoutesAffectedBy(o *framework.Manifest, linted lint.Finding) []*framework.Object {
	// A finding about a Gateway affects all its routes only if it is an error of the whole Gateway.
	isErrorOutsideListeners := linted.Severity == lint.Error && !strings.HasPrefix(linted.Field, "spec.listeners[")
	if o.Kind == "Gateway" && !isErrorOutsideListeners {
		return nil
	}
	wasMadeFromRoute := m.Verdicts[o.From] != nil // Only routes have a verdict.
	if len(o.Routes) == 0 && wasMadeFromRoute {
		return []*framework.Object{o.From}
	}
	return o.Routes
}

func (m *migration) addGeneratedFinding(o *framework.Manifest, linted lint.Finding) {
	level, isReported := m.levelOfLintFinding(linted)
	if !isReported {
		return
	}
	finding := report.Finding{
		Level: level, Subject: fmt.Sprintf("the new %s %s/%s", o.Kind, o.Namespace, o.Name),
		Message: problem.Text(linted.Field, linted.Message),
	}
	if finding.Level == report.NotServed {
		for _, l := range specOf(o).Key("listeners").Items() {
			if isAboutListener := strings.HasPrefix(linted.Field, l.Path()); isAboutListener {
				m.reportRejectedListener(o, l, finding)
			}
		}
	}
	routes := m.inputRoutesAffectedBy(o, linted)
	for _, source := range routes {
		m.Verdicts[source].AddFindings(finding)
	}
	if len(routes) == 0 {
		m.addGeneralFinding(finding.Level, finding.Subject, "%s", finding.Message)
	}
}

func specOf(o *framework.Manifest) framework.Field {
	return framework.NewObject("", o.Map(), o.Namespace).Key("spec")
}

// parentRef is an entry of parentRefs in the output.
type parentRef struct {
	source    *framework.Object // the input that the route was made from
	section   string
	port      int
	hostnames []string // of the route
}

func parentKey(child *framework.Manifest, ref framework.Field) snapshot.Key {
	return snapshot.Key{Namespace: cmp.Or(ref.Key("namespace").Text(), child.Namespace), Name: ref.Key("name").Text()}
}

func (m *migration) indexParentRefs() map[snapshot.Key][]parentRef {
	byParent := map[snapshot.Key][]parentRef{}
	for _, o := range m.Manifests {
		spec := specOf(o)
		for _, ref := range spec.Key("parentRefs").Items() {
			parent := parentKey(o, ref)
			byParent[parent] = append(byParent[parent], parentRef{
				source: o.From, section: ref.Key("sectionName").Text(), port: ref.Key("port").Int(), hostnames: spec.Key("hostnames").Texts(),
			})
		}
	}
	return byParent
}

// A route that does not name the listener is only marked as Different, because other listeners may still serve it.
func (m *migration) reportRejectedListener(parent *framework.Manifest, listener framework.Field, finding report.Finding) {
	if m.parentRefs == nil {
		m.parentRefs = m.indexParentRefs()
	}
	name, port, hostname := listener.Key("name").Text(), listener.Key("port").Int(), listener.Key("hostname").Text()
	for _, ref := range m.parentRefs[snapshot.Key{Namespace: parent.Namespace, Name: parent.Name}] {
		portFits := ref.port == 0 || ref.port == port
		switch {
		case ref.section == name:
			m.Verdicts[ref.source].AddFindings(finding)
		case ref.section == "" && portFits && framework.ShareHost(ref.hostnames, []string{hostname}):
			m.Verdicts[ref.source].AddFindings(report.Finding{Level: report.Different, Subject: finding.Subject, Message: finding.Message})
		}
	}
}
