package traefik

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"headgate/migrate/framework"
)

// options holds Traefik's static configuration, collected from flags, environment variables, files and Helm values. The keys are
// lowercase flag names, such as "entrypoints.web.address". List values are joined with commas.
type options map[string]*option

type option struct {
	value string
	from  framework.Field
	read  bool // The migration report lists the options that are never read.
}

// get returns an option and marks it as read. For a missing key, it returns an empty option, never nil.
func (o options) get(key string) *option {
	found := o[strings.ToLower(key)]
	if found == nil {
		return &option{}
	}
	found.read = true
	return found
}

func (o *option) isTrue() bool { return strings.EqualFold(o.value, "true") }

func (o *option) list() []string { return commaList(o.value) }

func commaList(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == ' ' || r == '\n' })
}

func (o options) childNames(prefix string) (names []string) {
	for key := range o {
		if rest, found := strings.CutPrefix(key, prefix+"."); found {
			name, _, _ := strings.Cut(rest, ".")
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// flatten adds each value in a YAML tree as an option with a dotted key. An empty mapping, as in "tls: {}", means "true".
func (o options) flatten(key string, node framework.Field) {
	key = strings.ToLower(key)
	switch value := node.Peek().(type) {
	case nil:
	case map[string]any:
		if len(value) == 0 {
			o[key] = &option{value: "true", from: node}
		}
		for _, name := range node.Keys() {
			o.flatten(strings.TrimPrefix(key+"."+name, "."), node.Key(name))
		}
	case []any:
		var texts []string
		for i, item := range node.Items() {
			if _, isMap := item.Peek().(map[string]any); isMap {
				o.flatten(fmt.Sprintf("%s[%d]", key, i), item)
			} else {
				texts = append(texts, item.Text())
			}
		}
		if texts != nil {
			o[key] = &option{value: strings.Join(texts, ","), from: node}
		}
	default:
		o[key] = &option{value: node.Text(), from: node}
	}
}

func (o options) addArguments(list framework.Field) {
	args := list.Items()
	for i, arg := range args {
		flag, isFlag := strings.CutPrefix(arg.Text(), "--")
		if !isFlag {
			continue
		}
		key, value, hasValue := strings.Cut(flag, "=")
		if !hasValue {
			value = "true"
			if i+1 < len(args) && !strings.HasPrefix(args[i+1].Text(), "-") {
				value = args[i+1].Text()
			}
		}
		key = strings.ToLower(key)
		isList := strings.HasSuffix(key, "middlewares") || strings.HasSuffix(key, "ips") || strings.HasSuffix(key, ".sans")
		if previous := o[key]; previous != nil && isList {
			value = previous.value + "," + value // Repeating a list flag appends to the list.
		}
		o[key] = &option{value: strings.Trim(value, `"'`), from: arg}
	}
}

func optionOfEnvVar(variable string) (key string, found bool) {
	name, found := strings.CutPrefix(variable, "TRAEFIK_")
	return strings.ReplaceAll(strings.ToLower(name), "_", "."), found
}

// A value that comes from valueFrom is not available, so the routes fail closed if such an option may restrict access.
func (o options) addEnvironment(list framework.Field) {
	for _, variable := range list.Items() {
		if key, found := optionOfEnvVar(variable.Get("name").Text()); found {
			value := variable.Get("value").Text()
			mayRestrictAccess := strings.HasSuffix(key, ".middlewares") || strings.HasSuffix(key, ".tls.options")
			if valueFrom := variable.Get("valueFrom"); valueFrom.Exists() && mayRestrictAccess {
				value = "unknown" // No middleware or TLS option is found under this name, so the routes fail closed.
				valueFrom.FailClosed("valueFrom is not resolved; replace it with the value itself, and convert again")
			}
			o[key] = &option{value: value, from: variable}
		}
	}
}

// chartDefaults are the defaults of the Helm chart. "exposedport" and "expose" are values of the chart, not options of Traefik.
const chartDefaults = `entrypoints.web.address=:8000 entrypoints.web.exposedport=80 entrypoints.web.expose=true
	entrypoints.websecure.address=:8443 entrypoints.websecure.exposedport=443 entrypoints.websecure.expose=true
	entrypoints.websecure.http.tls=true
	entrypoints.traefik.address=:8080 entrypoints.metrics.address=:9100
	providers.kubernetescrd=true providers.kubernetesingress=true`

func defaultChartOptions() options {
	o := options{}
	for pair := range strings.FieldsSeq(chartDefaults) {
		key, value, _ := strings.Cut(pair, "=")
		o[key] = &option{value: value, read: true} // The report must not list a default, because the user has not written it.
	}
	return o
}

// addHelmValues supports chart versions 10 and later.
func (o options) addHelmValues(values framework.Field) {
	// Applied in order, these rules turn the key of a Helm value into the name of an option. For example, ports.web.redirectto becomes
	// entrypoints.web.http.redirections.entrypoint.to.
	keyRewrites := []struct{ pattern, replacement string }{
		{`^certresolvers\.([^.]+)\.`, "certificatesresolvers.$1.acme."},
		{`^(ports\.[^.]+)\.(redirections|tls|middlewares)`, "$1.http.$2"},
		{`^(ports\.[^.]+)\.redirectto(\.port)?$`, "$1.http.redirections.entrypoint.to"},
		{`^(ports\.[^.]+)\.redirectto\.`, "$1.http.redirections.entrypoint."},
		{`^(ports\.[^.]+\.http\.tls)\.enabled$`, "$1"},
		{`^(ports\.[^.]+\.expose)\.default$`, "$1"},
		{`^(ports\.[^.]+)\.port$`, "$1.address"},
		{`^ports\.`, "entrypoints."},
	}
	flattened := options{}
	for _, key := range []string{"ports", "certResolvers", "certificatesResolvers", "providers", "experimental", "ingressClass"} {
		flattened.flatten(key, values.Get(key))
	}
	for _, key := range slices.Sorted(maps.Keys(flattened)) {
		value := flattened[key]
		for _, rewrite := range keyRewrites {
			key = regexp.MustCompile(rewrite.pattern).ReplaceAllString(key, rewrite.replacement)
		}
		o[key] = value
	}
	for _, name := range values.Get("ports").Keys() {
		if values.Get("ports").Key(name).Peek() == nil { // A null value removes one of the chart's default ports.
			maps.DeleteFunc(o, func(key string, _ *option) bool {
				return strings.HasPrefix(key, "entrypoints."+strings.ToLower(name)+".")
			})
		}
	}
	o.addEnvironment(values.Get("env"))
	o.addArguments(values.Get("globalArguments"))
	o.addArguments(values.Get("additionalArguments"))
}

func (o options) unreadKeys() (keys []string) {
	for _, key := range slices.Sorted(maps.Keys(o)) {
		if !o[key].read {
			keys = append(keys, key)
		}
	}
	return keys
}
