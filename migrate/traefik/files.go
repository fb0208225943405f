package traefik

import (
	"path"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

// Configuration that cannot be read might restrict access, so the converted routes then fail closed.

func (t *translation) closeForUnreadableConfig(field framework.Field, remedy string) {
	t.CloseAll(field,
		"this configuration is not read, and may add middlewares to an entry point or require client certificates; %s, and convert again", remedy)
}

func (t *translation) readEnvFrom(install *installation, list framework.Field) {
	for _, ref := range list.Items() {
		prefix := ref.Get("prefix").Text()
		if secret := ref.Get("secretRef.name").Text(); secret != "" {
			t.checkEnvSecret(install, ref, secret, prefix)
		} else {
			t.readEnvConfigMap(install, ref, prefix)
		}
	}
}

func (t *translation) checkEnvSecret(install *installation, ref framework.Field, secret, prefix string) {
	keys, found := t.SecretKeys(install.namespace, secret)
	if !found {
		t.reportMissingEnvSource(install, ref, "add Secret "+secret+" to the input, where its values may be empty")
		return
	}
	isTraefikOption := func(key string) bool {
		_, isOption := optionOfEnvVar(prefix + key)
		return isOption
	}
	if slices.ContainsFunc(keys, isTraefikOption) {
		t.closeForUnreadableConfig(ref, "move the variables that begin with TRAEFIK_ into env")
	}
}

func (t *translation) readEnvConfigMap(install *installation, ref framework.Field, prefix string) {
	configMapName := ref.Get("configMapRef.name").Text()
	object := t.Find("ConfigMap", install.namespace, configMapName)
	if object == nil {
		t.reportMissingEnvSource(install, ref, "add ConfigMap "+configMapName+" to the input")
		return
	}
	for _, variable := range object.Get("data").Keys() {
		if optionKey, isOption := optionOfEnvVar(prefix + variable); isOption {
			field := object.Get("data").Key(variable)
			install.options[optionKey] = &option{value: field.Text(), from: field}
		}
	}
}

func (t *translation) reportMissingEnvSource(install *installation, ref framework.Field, remedy string) {
	// Traefik ignores its environment if it has command-line flags, so a missing object does not matter then.
	if !install.hasFlags {
		t.closeForUnreadableConfig(ref, remedy)
	}
}

// unreadableMount is a volume mount of a Secret, or of a ConfigMap that is missing from the input.
type unreadableMount struct {
	mount  framework.Field
	remedy string
}

func (t *translation) readVolumes(install *installation, volumes framework.Field, mounts []framework.Field) (unreadable []unreadableMount) {
	for _, volume := range volumes.Items() {
		// A projected volume has several sources. Any other volume has its source directly in it, so look at the volume itself too.
		for _, source := range append(volume.Get("projected.sources").Items(), volume) {
			remedy := t.readConfigMapFiles(install, source.Get("configMap.name"))
			if source.Get("secret").Exists() {
				remedy = secretMountRemedy
			}
			if remedy == "" {
				continue
			}
			for _, mount := range mounts {
				if mount.Get("name").Text() == volume.Get("name").Text() {
					unreadable = append(unreadable, unreadableMount{mount: mount, remedy: remedy})
				}
			}
		}
	}
	return unreadable
}

const secretMountRemedy = "pass the files of this Secret as a mounted ConfigMap instead"

// checkMounts makes all routes fail closed if an unreadable mount may overlap a path from which Traefik loads configuration. Other
// mounts are assumed to hold certificates, users or plugins. Call it after the options are read, because they name these paths.
func (t *translation) checkMounts(install *installation, mounts []unreadableMount) {
	configPaths := []string{"/etc/traefik/traefik.yaml", "/etc/traefik/dynamic"} // The Helm chart uses the second path.
	for _, key := range []string{"configfile", "providers.file.filename", "providers.file.directory"} {
		if o := install.options[key]; o != nil && o.value != "" {
			configPaths = append(configPaths, path.Join("/", o.value))
		}
	}
	for _, m := range mounts {
		mountPath := path.Join("/", m.mount.Get("mountPath").Text())
		mayOverlap := func(configPath string) bool {
			hasVariable := strings.Contains(configPath, "$") || strings.Contains(mountPath, "$") // It could point anywhere.
			mountContainsConfig := mountPath == "/" || strings.HasPrefix(configPath+"/", mountPath+"/")
			configContainsMount := strings.HasPrefix(mountPath, configPath+"/")
			return hasVariable || mountContainsConfig || configContainsMount
		}
		if defaultConfigPath.MatchString(mountPath) || slices.ContainsFunc(configPaths, mayOverlap) {
			t.closeForUnreadableConfig(m.mount, m.remedy)
		}
	}
}

var defaultConfigPath = lazyregexp.New(`/(traefik\.(ya?ml|toml)|\.config)$`)

func (t *translation) readConfigMapFiles(install *installation, configMapName framework.Field) (remedy string) {
	if !configMapName.Exists() {
		return ""
	}
	object := t.Find("ConfigMap", install.namespace, configMapName.Text())
	if object == nil {
		return "add ConfigMap " + configMapName.Text() + " to the input"
	}
	for _, name := range object.Get("data").Keys() {
		switch f := object.Get("data").Key(name); {
		case strings.HasSuffix(name, ".toml"):
			f.Differs("TOML is not read; write it as YAML, and convert again")
			t.closeAllIfTextRestricts(f)
		case strings.HasSuffix(name, ".yaml") || strings.HasSuffix(name, ".yml"):
			t.readFile(install, f)
		}
	}
	return ""
}

func (t *translation) readFile(install *installation, rawFile framework.Field) {
	file := rawFile.YAML()
	// Without any keys, the file is empty, or it is not valid YAML, for example because it is a template.
	if len(file.Keys()) == 0 {
		t.closeAllIfTextRestricts(rawFile)
	}
	install.files = append(install.files, file)
	if !file.Get("entryPoints").Exists() && !file.Get("entrypoints").Exists() {
		return
	}
	// The sections http and tls are dynamic configuration.
	for _, key := range file.Keys() {
		if key != "http" && key != "tls" {
			install.flatten(key, file.Key(key))
		}
	}
}

// globalRestriction matches settings that can restrict a route which does not reference them: the middlewares of an entry point, and
// client certificate checks.
var globalRestriction = lazyregexp.New(`(?is)clientAuth|` +
	// The definition of entry points: "entryPoints." or "entryPoints]" in TOML, or a YAML mapping. A router's list of them does not match.
	`entryPoints(\.|\]|:\s*\n\s*\w+:)` +
	// Anywhere after that, a setting of middlewares.
	`.*middlewares\s*[=:]`)

func (t *translation) closeAllIfTextRestricts(file framework.Field) {
	text, _ := file.Peek().(string)
	if globalRestriction.MatchString(text) {
		t.CloseAll(file, "this file cannot be read, and may add middlewares to entry points or require client certificates; "+
			"rewrite it as plain YAML, and convert again")
	}
}

// findInFiles returns the first definition of a name in a section such as "http.middlewares", as Traefik's file provider does.
func (in *installation) findInFiles(section, name string) framework.Field {
	for _, file := range in.files {
		if spec := file.Get(section).Key(name); spec.Exists() {
			return spec
		}
	}
	return framework.Field{}
}

// failClosedOnUnreadFields makes routes fail closed for each field below f that no converter has read. The migration framework does this
// automatically for Kubernetes objects, but not for files or Helm values.
func failClosedOnUnreadFields(f framework.Field) {
	for _, field := range f.Unread() {
		field.FailClosed("it is not converted, and may restrict access")
	}
}
