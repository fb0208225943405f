package framework

import (
	"cmp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
)

// UnreadPart is a part of a Helm release that the migration does not apply: external values, a patch, or a single value as of --set.
type UnreadPart struct {
	Field
	Message     string
	MayRestrict bool
	name        string // of a single value
}

func unreadPartsOf(values Field) (all []UnreadPart) {
	release := values.object
	addValue := func(f Field, name, value, readField string) {
		if strings.HasPrefix(name, "global.") { // k3s and RKE2 set their image registry and networks there, which is not worth a finding.
			return
		}
		message := "the value " + name + " is not read; write it into " + readField + ", and convert again"
		all = append(all, UnreadPart{f, message, !isHarmlessValue(name + "=" + value), name})
	}
	for _, name := range release.Get("spec.set").Keys() { // k3s
		f := release.Get("spec.set").Key(name)
		addValue(f, name, f.peekText(), "valuesContent")
	}
	external := []Field{release.Get("spec.valuesFrom"), release.Get("spec.valuesSecrets")}
	for _, source := range append(release.Get("spec.sources").Items(), release.Get("spec.source")) { // Argo CD
		if !source.contains(values) {
			continue
		}
		external = append(external, source.Get("helm.valueFiles"))
		for _, f := range append(source.Get("helm.parameters").Items(), source.Get("helm.fileParameters").Items()...) {
			addValue(f, f.Key("name").peekText(), f.Key("value").peekText(), "helm.valuesObject")
		}
	}
	for _, f := range external {
		if len(f.Items()) > 0 {
			all = append(all, UnreadPart{Field: f, MayRestrict: true, Message: "these values of the chart are not read, and may restrict access; " +
				"add their files or ConfigMaps to the input, or give the output of 'helm template' in place of the release"})
		}
	}
	for _, renderer := range release.Get("spec.postRenderers").Items() { // Flux
		for _, key := range renderer.Key("kustomize").Keys() {
			if f := renderer.Key("kustomize").Key(key); key != "images" && slices.ContainsFunc(f.Items(), patchMayRestrict) {
				all = append(all, UnreadPart{Field: f, MayRestrict: true,
					Message: "these patches are not applied, and may restrict access; write them as values, or read the cluster"})
			}
		}
	}
	return all
}

var (
	// harmlessValue matches PATH=VALUE, for a chart's values and for the fields of a patch.
	harmlessValue = lazyregexp.New(`^([^=]*\.)?(` + strings.Join(strings.Fields(`
		images? imagePull\w+ replicas replicaCount autoscaling resources (update)?[sS]trategy podDisruptionBudget revisionHistoryLimit
		nodeSelector tolerations affinity topologySpreadConstraints priorityClassName terminationGracePeriodSeconds lifecycle dns\w+
		\w*Probe \w*[sS]ecurityContext serviceAccount rbac\.(create|enabled) crds installCRDs admissionWebhooks persistence (pod|common)?[lL]abels
		logs? logLevel accessLog metrics prometheus serviceMonitor tracing (full)?nameOverride cert(ificates)?Resolvers
		(deployment|controller)\.kind hostNetwork nodePorts? loadBalancerIP externalTrafficPolicy ipFamil\w+
		ingressRoute\.dashboard\.enabled isDefaultClass ingressClassResource\.default publishService
		(metadata|containers|[sS]ervice|envoyService)\.name(space)?`), "|") + `)[.\[=]|^[^=]*type=(LoadBalancer|NodePort)$`)
	// namedPort matches the start of a path whose next segment is a name that the user has chosen, and so says nothing.
	namedPort       = lazyregexp.New(`^ports\.[^.=]+`)
	annotationValue = lazyregexp.New(`(?i)^[^=]*?annotations\w*\.([^=]+)=(.*)`)
	harmlessKind    = lazyregexp.New(`^(CustomResourceDefinition|Job|(Service|Pod)Monitor|PrometheusRule|ServiceAccount|` +
		`(Cluster)?Role(Binding)?|PodDisruptionBudget|HorizontalPodAutoscaler|\w+WebhookConfiguration)$`)
)

func isHarmlessValue(line string) bool {
	if match := annotationValue.FindStringSubmatch(line); match != nil {
		name := strings.ReplaceAll(match[1], `\`, "") // Helm needs the dots of a name escaped.
		return !snapshot.MayChooseNetwork(name, match[2]) && !snapshot.MayRestrictClients(name, match[2])
	}
	return harmlessValue.MatchString(namedPort.ReplaceAllString(line, "ports"))
}

// patchMayRestrict takes a strategic merge patch or a JSON patch, either bare or beside its target.
func patchMayRestrict(entry Field) bool {
	patch := Field{value: entry.value}
	if inner := entry.Key("patch"); inner.Exists() {
		patch.value = inner.value
	}
	if text, isText := patch.value.(string); isText && yaml.Unmarshal([]byte(text), &patch.value) != nil {
		return true
	}
	lines := flattenValues("", patch.Without([]string{"apiVersion", "kind"}))
	if operations := patch.Items(); len(operations) > 0 {
		lines = nil
		for _, op := range operations {
			path := strings.NewReplacer("/", ".", "~1", "/").Replace(op.Key("path").peekText())
			changes := flattenValues(path, op.Key("value"))
			if len(changes) == 0 {
				changes = []string{path + "="}
			}
			lines = append(lines, changes...)
		}
	}
	return !harmlessKind.MatchString(cmp.Or(entry.Get("target.kind").peekText(), patch.Key("kind").peekText())) &&
		slices.ContainsFunc(lines, func(line string) bool { return !isHarmlessValue(line) })
}

func (c *Conversion) reportUnreadParts() {
	if c.RunsInCluster() { // A live cluster has the rendered objects.
		return
	}
	for _, values := range c.Values() {
		for _, part := range unreadPartsOf(values) {
			if part.MayRestrict {
				c.CloseAll(part.Field, "%s", part.Message)
			} else {
				part.Differs("%s", part.Message)
			}
		}
	}
}

// ValuesOfCharts is for a product without Charts, of whose values only those at the dotted path concern the routes. It returns the inline
// values of each release, and reports what it cannot read. A live cluster has the rendered objects instead.
func (c *Conversion) ValuesOfCharts(path string, charts ...string) (all []Field) {
	for _, source := range c.chartSources() {
		if c.ReadsCluster() || !slices.Contains(charts, chartName(source.chart)) {
			continue
		}
		c.hasRelease = true
		all = append(all, source.values.YAML())
		for _, part := range unreadPartsOf(source.values) {
			switch overlaps := isWithin(part.name, path) || isWithin(path, part.name); {
			case overlaps && part.MayRestrict:
				c.CloseAll(part.Field, "%s", part.Message)
			case overlaps:
				c.DifferAll(part.Field, "%s", part.Message)
			}
		}
	}
	return all
}
