package traefik

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"headgate/migrate/framework"
)

// options are the static configuration of Traefik, by the names of its flags in lower case. Lists are joined with commas.
type options map[string]*option

type option struct {
	value string
	from  framework.Field
	read  bool
}

// get marks the option as converted. A missing one is empty.
func (o options) get(key string) *option {
	found := o[strings.ToLower(key)]
	if found == nil {
		return &option{}
	}
	found.read = true
	return found
}

func (o *option) on() bool { return strings.EqualFold(o.value, "true") }

func (o *option) list() []string { return commaList(o.value) }

func commaList(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == ' ' || r == '\n' })
}

// below returns the names that follow a prefix in any key, sorted.
func (o options) below(prefix string) (names []string) {
	for key := range o {
		if rest, found := strings.CutPrefix(key, prefix+"."); found {
			name, _, _ := strings.Cut(rest, ".")
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// flatten adds a tree of YAML.
func (o options) flatten(key string, f framework.Field) {
	key = strings.ToLower(key)
	switch value := f.Peek().(type) {
	case nil:
	case map[string]any:
		if len(value) == 0 {
			o[key] = &option{value: "true", from: f}
		}
		for _, name := range f.Keys() {
			o.flatten(strings.TrimPrefix(key+"."+name, "."), f.Key(name))
		}
	case []any:
		var texts []string
		for i, item := range f.Items() {
			if _, isMap := item.Peek().(map[string]any); isMap {
				o.flatten(fmt.Sprintf("%s[%d]", key, i), item)
			} else {
				texts = append(texts, item.Text())
			}
		}
		if texts != nil {
			o[key] = &option{value: strings.Join(texts, ","), from: f}
		}
	default:
		o[key] = &option{value: f.Text(), from: f}
	}
}

func (o options) addArguments(list framework.Field) {
	args := list.Items()
	for i, arg := range args {
		flag, isFlag := strings.CutPrefix(arg.Text(), "--")
		key, value, hasValue := strings.Cut(flag, "=")
		if !hasValue {
			if value = "true"; i+1 < len(args) && !strings.HasPrefix(args[i+1].Text(), "-") {
				value = args[i+1].Text()
			}
		}
		key = strings.ToLower(key)
		if known := o[key]; known != nil && (strings.HasSuffix(key, "middlewares") || strings.HasSuffix(key, "ips")) {
			value = known.value + "," + value // Traefik collects the values of a list
		}
		if isFlag {
			o[key] = &option{value: strings.Trim(value, `"'`), from: arg}
		}
	}
}

// optionOf returns the option that a variable of the environment sets.
func optionOf(variable string) (key string, found bool) {
	name, found := strings.CutPrefix(variable, "TRAEFIK_")
	return strings.ReplaceAll(strings.ToLower(name), "_", "."), found
}

func (o options) addEnvironment(list framework.Field) {
	for _, variable := range list.Items() {
		if key, found := optionOf(variable.Get("name").Text()); found {
			value := variable.Get("value").Text()
			if from := variable.Get("valueFrom"); from.Exists() && (strings.HasSuffix(key, ".middlewares") || strings.HasSuffix(key, ".tls.options")) {
				value = "unknown" // no such object is found
				from.Close("it is not read; write the value itself, and convert again")
			}
			o[key] = &option{value: value, from: variable}
		}
	}
}

// chartDefaults are what the Helm chart sets by itself. The options below ports are the chart's own.
const chartDefaults = `entrypoints.web.address=:8000 entrypoints.web.exposedport=80 entrypoints.web.expose=true
	entrypoints.websecure.address=:8443 entrypoints.websecure.exposedport=443 entrypoints.websecure.expose=true entrypoints.websecure.http.tls=true
	entrypoints.traefik.address=:8080 entrypoints.metrics.address=:9100
	providers.kubernetescrd=true providers.kubernetesingress=true`

func ofChart() options {
	o := options{}
	for pair := range strings.FieldsSeq(chartDefaults) {
		key, value, _ := strings.Cut(pair, "=")
		o[key] = &option{value: value, read: true}
	}
	return o
}

// addValues translates the values of the chart, in its versions since 10.
func (o options) addValues(values framework.Field) {
	renamed := [][2]string{
		{`^certresolvers\.([^.]+)\.`, "certificatesresolvers.$1.acme."},
		{`^(ports\.[^.]+)\.(redirections|tls|middlewares)`, "$1.http.$2"},
		{`^(ports\.[^.]+)\.redirectto(\.port)?$`, "$1.http.redirections.entrypoint.to"},
		{`^(ports\.[^.]+)\.redirectto\.`, "$1.http.redirections.entrypoint."},
		{`^(ports\.[^.]+\.http\.tls)\.enabled$`, "$1"},
		{`^(ports\.[^.]+\.expose)\.default$`, "$1"},
		{`^(ports\.[^.]+)\.port$`, "$1.address"},
		{`^ports\.`, "entrypoints."},
	}
	written := options{}
	for _, key := range []string{"ports", "certResolvers", "certificatesResolvers", "providers", "experimental", "ingressClass"} {
		written.flatten(key, values.Get(key))
	}
	for _, key := range slices.Sorted(maps.Keys(written)) {
		value := written[key]
		for _, pair := range renamed {
			key = regexp.MustCompile(pair[0]).ReplaceAllString(key, pair[1])
		}
		o[key] = value
	}
	for _, name := range values.Get("ports").Keys() {
		if values.Get("ports").Key(name).Peek() == nil { // null removes a port of the chart
			maps.DeleteFunc(o, func(key string, _ *option) bool {
				return strings.HasPrefix(key, "entrypoints."+strings.ToLower(name)+".")
			})
		}
	}
	o.addEnvironment(values.Get("env"))
	o.addArguments(values.Get("globalArguments"))
	o.addArguments(values.Get("additionalArguments"))
}

// unread returns the options that were not converted, without their values.
func (o options) unread() (keys []string) {
	for _, key := range slices.Sorted(maps.Keys(o)) {
		if !o[key].read {
			keys = append(keys, key)
		}
	}
	return keys
}
