package traefik

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"headgate/migrate/framework"
)

// lacks closes all routes because of configuration that is named, but cannot be read.
func (t *translation) lacks(at framework.Field, remedy string) {
	t.CloseAll(at, "this configuration is not read, and may give an entry point middlewares or demand client certificates; %s, and convert again", remedy)
}

// readEnvFrom reads the variables of ConfigMaps. Of a Secret it needs to know that none of its variables is an option.
func (t *translation) readEnvFrom(in *installation, list framework.Field) {
	lacks := func(ref framework.Field, remedy string) {
		if !in.flags {
			t.lacks(ref, remedy)
		}
	}
	for _, ref := range list.Items() {
		prefix := ref.Get("prefix").Text()
		if secret := ref.Get("secretRef.name").Text(); secret != "" {
			if keys, found := t.SecretKeys(in.namespace, secret); !found {
				lacks(ref, "add Secret "+secret+" to the input, where its values may be empty")
			} else if slices.ContainsFunc(keys, func(key string) bool { _, is := optionOf(prefix + key); return is }) {
				t.lacks(ref, "move the variables that begin with TRAEFIK_ into env")
			}
			continue
		}
		configMap := ref.Get("configMapRef.name").Text()
		o := t.Find("ConfigMap", in.namespace, configMap)
		if o == nil {
			lacks(ref, "add ConfigMap "+configMap+" to the input")
			continue
		}
		for _, name := range o.Get("data").Keys() {
			if key, found := optionOf(prefix + name); found {
				f := o.Get("data").Key(name)
				in.options[key] = &option{value: f.Text(), from: f}
			}
		}
	}
}

// unread is the mount of a Secret, or of a ConfigMap that the input lacks.
type unread struct {
	mount  framework.Field
	remedy string
}

// readVolumes reads the ConfigMaps among the volumes of a pod, and returns the mounts that it cannot read.
func (t *translation) readVolumes(in *installation, volumes framework.Field, mounts []framework.Field) (all []unread) {
	for _, volume := range volumes.Items() {
		for _, source := range append(volume.Get("projected.sources").Items(), volume) {
			remedy := t.readFiles(in, source.Get("configMap.name"))
			if source.Get("secret").Exists() {
				remedy = giveSecret
			}
			for _, mount := range mounts {
				if remedy != "" && mount.Get("name").Text() == volume.Get("name").Text() {
					all = append(all, unread{mount, remedy})
				}
			}
		}
	}
	return all
}

const giveSecret = "give the files of this Secret as a mounted ConfigMap"

// checkMounts runs once the options are known. What lies elsewhere than the configuration holds certificates, users or plugins.
func (t *translation) checkMounts(in *installation, mounts []unread) {
	places := []string{"/etc/traefik/traefik.yaml", "/etc/traefik/dynamic"} // the second is the chart's
	for _, key := range []string{"configfile", "providers.file.filename", "providers.file.directory"} {
		if o := in.options[key]; o != nil && o.value != "" {
			places = append(places, path.Join("/", o.value))
		}
	}
	for _, m := range mounts {
		at := path.Join("/", m.mount.Get("mountPath").Text())
		if defaultFile.MatchString(at) || slices.ContainsFunc(places, func(place string) bool {
			return at == "/" || strings.Contains(place+at, "$") || strings.HasPrefix(place+"/", at+"/") || strings.HasPrefix(at, place+"/")
		}) {
			t.lacks(m.mount, m.remedy)
		}
	}
}

// defaultFile finds the mounts in which Traefik looks for its static configuration by itself.
var defaultFile = regexp.MustCompile(`/(traefik\.(ya?ml|toml)|\.config)$`)

// readFiles reads the static and the dynamic configuration in a mounted ConfigMap. One file may have both.
// It says what to do if the input lacks it.
func (t *translation) readFiles(in *installation, configMap framework.Field) (remedy string) {
	if !configMap.Exists() {
		return ""
	}
	o := t.Find("ConfigMap", in.namespace, configMap.Text())
	if o == nil {
		return "add ConfigMap " + configMap.Text() + " to the input"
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
	return ""
}

func (t *translation) readFile(in *installation, text framework.Field) {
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
func (t *translation) closeIfRestricting(file framework.Field) {
	if text, _ := file.Peek().(string); restricting.MatchString(text) {
		t.CloseAll(file, "it may give entry points middlewares, or demand client certificates; write it as plain YAML, and convert again")
	}
}

// inFiles returns the first definition of a name, as the file provider does.
func (in *installation) inFiles(section, name string) framework.Field {
	for _, file := range in.files {
		if spec := file.Get(section).Key(name); spec.Exists() {
			return spec
		}
	}
	return framework.Field{}
}

// closeUnread does for a part of a file or of Helm values what the frame does for objects.
func closeUnread(f framework.Field) {
	for _, field := range f.Unread() {
		field.Close("it is not converted, and may restrict access")
	}
}
