package traefik

import (
	"cmp"
	"regexp"
	"strings"

	"headgate/cmd/headgate/migrate/frame"
)

// notRead is said of configuration that is not in the input.
const notRead = "this configuration is not read; if it gives an entry point middlewares, or demands client certificates, %s, and convert again"

// readEnvFrom reads the variables of ConfigMaps, and lists those of other sources.
func (t *translation) readEnvFrom(in *installation, list frame.Field) {
	for _, ref := range list.Items() {
		o := t.Find("ConfigMap", in.namespace, ref.Get("configMapRef.name").Text())
		if o == nil {
			ref.Differs(notRead, "write those variables into env")
			continue
		}
		for _, name := range o.Get("data").Keys() {
			if key, found := optionOf(ref.Get("prefix").Text() + name); found {
				f := o.Get("data").Key(name)
				in.options[key] = &option{value: f.Text(), from: f}
			}
		}
	}
}

// readValues returns the values of a release in rising precedence: those of its ConfigMaps, and then its own.
func (t *translation) readValues(own frame.Field) (all []frame.Field) {
	release := own.Object()
	keys := []string{"parameters", "fileParameters"}
	if len(t.Workloads()) > 0 { // otherwise the frame lists them; the chart also makes TLSOptions, which no Deployment shows
		keys = append(keys, "valueFiles")
	}
	for _, source := range append(release.Get("spec.sources").Items(), release.Get("spec.source")) {
		for _, key := range keys {
			if f := source.Key("helm").Key(key); len(f.Items()) > 0 && strings.HasPrefix(own.Path(), source.Path()+".") {
				f.Differs(notRead, "write that into helm.valuesObject")
			}
		}
	}
	for _, ref := range release.Get("spec.valuesFrom").Items() {
		o := t.Find("ConfigMap", release.Namespace, ref.Get("name").Text())
		if o == nil || ref.Get("kind").Text() != "ConfigMap" || ref.Get("targetPath").Exists() {
			ref.Differs("these values are not read; if they give an entry point middlewares, or have tlsOptions, write that into spec.values, and convert again")
			continue
		}
		all = append(all, o.Get("data").Key(cmp.Or(ref.Get("valuesKey").Text(), "values.yaml")).YAML())
	}
	return append(all, own)
}

// readFiles reads the static and the dynamic configuration in a mounted ConfigMap. One file may have both.
func (t *translation) readFiles(in *installation, configMap frame.Field) {
	o := t.Find("ConfigMap", in.namespace, configMap.Text())
	if o == nil {
		if configMap.Exists() {
			configMap.Differs(notRead, "add it to the input as ConfigMap "+configMap.Text())
		}
		return
	}
	for _, name := range o.Get("data").Keys() {
		switch f := o.Get("data").Key(name); {
		case strings.HasSuffix(name, ".toml"):
			f.Note("TOML is not read; write it as YAML, and convert again")
			t.closeIfRestricting(f)
		case strings.HasSuffix(name, ".yaml") || strings.HasSuffix(name, ".yml"):
			t.readFile(in, f)
		}
	}
}

func (t *translation) readFile(in *installation, text frame.Field) {
	file := text.YAML()
	if len(file.Keys()) == 0 {
		t.closeIfRestricting(text)
	}
	in.files = append(in.files, file)
	if !file.Get("entryPoints").Exists() && !file.Get("entrypoints").Exists() {
		return
	}
	for _, key := range file.Keys() {
		if key != "http" && key != "tls" {
			in.flatten(key, file.Key(key))
		}
	}
}

// restricting finds what may apply to a route that does not name it: middlewares of an entry point, and client certificates.
var restricting = regexp.MustCompile(`(?is)clientAuth|entryPoints(\.|\]|:\s*\n\s*\w+:).*middlewares\s*[=:]`)

// closeIfRestricting takes a file that cannot be read.
func (t *translation) closeIfRestricting(file frame.Field) {
	if text, _ := file.Peek().(string); restricting.MatchString(text) {
		file.Close("it may give entry points middlewares, or demand client certificates; write it as plain YAML, and convert again")
		t.unreadable = append(t.unreadable, file)
	}
}

// inFiles returns the first definition of a name, as the file provider does.
func (in *installation) inFiles(section, name string) frame.Field {
	for _, file := range in.files {
		if spec := file.Get(section).Key(name); spec.Exists() {
			return spec
		}
	}
	return frame.Field{}
}

// closeUnread does for a part of a file or of Helm values what the frame does for objects.
func closeUnread(f frame.Field) {
	for _, field := range f.Unread() {
		field.Close("it is not converted, and may restrict access")
	}
}
