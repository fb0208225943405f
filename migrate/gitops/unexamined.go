package gitops

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/internal/yamldoc"
	"headgate/migrate/framework"
	"headgate/migrate/report"
)

var (
	// Charts share no schema, so these patterns follow the usual names of their values.
	routeKey     = lazyregexp.New(`(?i)^(\w*ingress(es|grpc|perreplica|_?enabled)?|(http|grpc|tls|tcp|udp|ingress)?routes?)$`)
	unrelatedKey = lazyregexp.New(`(?i)networkpolic|^(kubernetesIngress|http01)$|deny`)
	routeSetting = lazyregexp.New(`(?i)^(host(name)?s?|domain|(ingress)?class(name)?|parentRefs|rules|paths?|tls|annotations)$`)
	routeKind    = lazyregexp.New(`(?m)^\s*kind: *"?(Ingress|(Ingress|HTTP|GRPC|TLS|TCP|UDP)Route)"?\s*$`)
	routeLine    = lazyregexp.New(`(?im)^\s*(ingress|httproute|ingressroute):`)

	apiVersionLine = lazyregexp.New(`(?m)(^|^\{.*\b|")apiVersion"?:`)
)

// ReportUnexamined adds findings for the routes that charts and operators may create, and for encrypted files.
// Call it after InlineValues.
func (f *Files) ReportUnexamined() {
	if f.WithCluster {
		return
	}
	var releases, others []string
	for _, o := range f.releases {
		name := o.String() + "  " + o.Origin
		switch {
		case asksForRoutes(o.Key("spec").Peek()):
			releases = append(releases, name)
		case f.hasUnreadValues(o):
			others = append(others, name+" (some values are not in the input)")
		}
	}
	var encrypted []string
	for _, file := range slices.Sorted(maps.Keys(f.content)) {
		if bytes.Contains(f.content[file], []byte(sopsValuePrefix)) {
			encrypted = append(encrypted, f.displayName(file))
		}
		if !f.referenced[file] && f.fileAsksForRoutes(file) {
			others = append(others, f.displayName(file))
		}
	}
	f.addList(report.Different, "Helm releases",
		"the values of %d of them enable routes, which exist only once their charts are rendered; "+
			"read the cluster with --kubeconfig to convert these too", releases)
	f.addList(report.Different, "Helm values",
		"the values of %d releases or files may enable routes, which exist only once their charts are rendered; "+
			"read the cluster with --kubeconfig", others)
	f.addList(report.Different, "custom resources",
		"%d of them may define routes that an operator creates in the cluster; read the cluster with --kubeconfig", f.findOperatorRoutes())
	f.addList(report.Different, "other files",
		"%d of them may define routes, but are hidden or must be rendered by another tool; "+
			"pass their manifests, or read the cluster with --kubeconfig",
		slices.DeleteFunc(slices.Clone(f.SkippedFiles), func(name string) bool { return f.content[resolvePath(f.WorkDir, name)] != nil }))
	f.addList(report.Alike, "encrypted files",
		"SOPS has encrypted %d of the files, so their Secrets and ConfigMaps are treated as missing; "+
			"read the cluster with --kubeconfig to check them", encrypted)
}

func (f *Files) addList(level report.Level, subject, format string, items []string) {
	slices.Sort(items)
	if items = slices.Compact(items); len(items) > 0 {
		f.record(report.Finding{
			Level: level, Subject: subject, Message: fmt.Sprintf(format, len(items)), Unexamined: true, Items: items,
		})
	}
}

func (f *Files) findOperatorRoutes() (objects []string) {
	for _, d := range f.documents {
		isCustom := strings.Contains(d.APIVersion, ".") && !strings.Contains(d.APIVersion, ".k8s.io/")
		if !isCustom || f.input.Reads(d.Kind) || isRelease(d.Kind) || d.Kind == "Kustomization" || strings.HasSuffix(d.Kind, "Policy") {
			continue
		}
		var o struct{ Spec any }
		if json.Unmarshal(d.JSON, &o) == nil && asksForRoutes(o.Spec) {
			objects = append(objects, fmt.Sprintf("%s %s  %s", d.Kind, d.Key, d.Origin))
		}
	}
	return objects
}

// Encrypted values do not count, because an encrypted Secret or ConfigMap must not change the exit code.
func (f *Files) hasUnreadValues(release *framework.Object) bool {
	for _, ref := range append(release.Get("spec.valuesFrom").Items(), release.Get("spec.valuesSecrets").Items()...) {
		name, _ := ref.Key("name").Peek().(string)
		isFailedBuild := ref.Peek() == f.sources[release].UnreliableReason // has a finding of its own
		if !ref.Key("targetPath").Exists() && !f.encryptedNames[name] && !isFailedBuild {
			return true
		}
	}
	return slices.ContainsFunc(append(release.Get("spec.sources").Items(), release.Get("spec.source")), func(source framework.Field) bool {
		return source.Key("chart").Exists() && len(source.Get("helm.valueFiles").Items()) > 0
	})
}

func (f *Files) fileAsksForRoutes(file string) bool {
	content := f.content[file]
	switch {
	case path.Ext(file) != ".yaml" && path.Ext(file) != ".yml", isKustomization(file):
		return false
	case f.isTemplate(file):
		return slices.ContainsFunc(kindsIn(content), isRelease) && routeLine.Match(content)
	}
	return !apiVersionLine.Match(content) && textAsksForRoutes(content)
}

func isRelease(kind string) bool {
	return slices.Contains([]string{"HelmRelease", "HelmChart", "HelmChartConfig", "Application", "ApplicationSet"}, kind)
}

func textAsksForRoutes(text []byte) bool {
	var values framework.Map
	if yamldoc.UnmarshalValues(text, &values) != nil {
		return routeLine.Match(text)
	}
	return asksForRoutes(values)
}

// asksForRoutes searches at every depth, because subcharts and components have Ingresses of their own.
func asksForRoutes(value any) bool {
	switch value := value.(type) {
	case string:
		return routeKind.MatchString(value)
	case []any:
		return slices.ContainsFunc(value, asksForRoutes)
	case framework.Map:
		if isOff(value["enabled"]) {
			return false
		}
		if kind, _ := value["kind"].(string); value["spec"] != nil && routeKind.MatchString("kind: "+kind) {
			return true
		}
		if parameter, _ := value["name"].(string); strings.Contains(parameter, ".") && entryAsksForRoutes(parameter, value["value"]) {
			return true
		}
		for key, inner := range value {
			if entryAsksForRoutes(key, inner) {
				return true
			}
		}
	}
	return false
}

func entryAsksForRoutes(key string, value any) bool {
	if first, rest, isPath := strings.Cut(key, "."); isPath { // as in `--set ingress.enabled=true`
		key, value = first, framework.Map{rest: value}
	}
	if text, isText := value.(string); isText && (key == "values" || key == "valuesContent") {
		return textAsksForRoutes([]byte(text))
	}
	if section, isMap := value.(framework.Map); isMap && key == "expose" && section["type"] == "ingress" { // as in Harbor's chart
		return true
	}
	if unrelatedKey.MatchString(key) {
		return false
	}
	return routeKey.MatchString(key) && (value == true || enablesRoute(value)) || asksForRoutes(value)
}

func enablesRoute(section any) bool {
	switch section := section.(type) {
	case []any:
		return slices.ContainsFunc(section, enablesRoute)
	case framework.Map:
		for _, key := range []string{"enabled", "enable", "create"} {
			if section[key] != nil {
				return !isOff(section[key]) || enablesComponent(section)
			}
		}
		return slices.ContainsFunc(slices.Sorted(maps.Keys(section)), routeSetting.MatchString) ||
			enablesRoute(slices.Collect(maps.Values(section)))
	}
	return false
}

// In some charts, such as Airflow's, ingress.web.enabled takes effect although ingress.enabled is false.
func enablesComponent(section framework.Map) bool {
	return slices.ContainsFunc(slices.Sorted(maps.Keys(section)), func(key string) bool {
		component, _ := section[key].(framework.Map)
		return component["enabled"] == true && !routeSetting.MatchString(key)
	})
}

func isOff(value any) bool { return value == false || value == "false" }
