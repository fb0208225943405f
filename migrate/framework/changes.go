package framework

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
)

type settingRequest struct {
	from   Field
	key    string
	values []string
	// ifRejected, if not empty, replaces the general warning about an invalid value.
	ifRejected []func()
}

// RequestSetting requests a setting in headgate.yaml, on behalf of the input field `from`. applySettings writes it later. If the value is
// invalid or contradicts an earlier request, that field gets a warning in the migration report (Field.Differs).
func (c *Conversion) RequestSetting(from Field, key string, values ...string) {
	first := c.settings[key]
	isACMEList := strings.HasPrefix(key, "acme.") && strings.HasSuffix(key, "s") // a plural, such as acme.domains or acme.wildcards
	switch {
	case first == nil:
		c.settings[key] = &settingRequest{from: from, key: key, values: values}
		c.pendingSettings = append(c.pendingSettings, c.settings[key])
	case isACMEList: // these lists cannot contradict each other, so merge them
		merged := slices.Concat(first.values, values)
		slices.Sort(merged)
		first.values = slices.Compact(merged)
		if !slices.Contains(c.pendingSettings, first) { // The shorter list has been written already.
			c.pendingSettings = append(c.pendingSettings, first)
		}
	case !slices.Equal(first.values, values):
		from.Differs("%s in headgate.yaml applies to all Gateways, and already has a different value from %s", key, first.from.origin())
	}
}

// RequestSettingOr is like RequestSetting, but calls ifRejected instead of adding a warning if the value is invalid.
func (c *Conversion) RequestSettingOr(from Field, key, value string, ifRejected func()) {
	c.RequestSetting(from, key, value)
	c.settings[key].ifRejected = append(c.settings[key].ifRejected, ifRejected)
}

// Some keys are valid only after other keys have been set. So the loop retries the rejected requests for as long as each pass makes the
// list shorter.
func (c *Conversion) applySettings() {
	previousCount := 0
	for len(c.pendingSettings) != previousCount {
		previousCount = len(c.pendingSettings)
		c.pendingSettings = slices.DeleteFunc(c.pendingSettings, func(request *settingRequest) bool {
			return c.options.Set(request.key, request.from.origin(), request.values...)
		})
	}
	for _, request := range c.pendingSettings {
		for _, report := range request.ifRejected {
			report()
		}
		if len(request.ifRejected) == 0 {
			request.from.Differs("this value is not valid for headgate's key %s; pass --set %[1]s=VALUE", request.key)
		}
	}
	c.pendingSettings = nil
}

// ServiceChange lists the edits that an existing Service needs.
type ServiceChange struct {
	Annotations  map[string]string
	AppProtocols map[int]string
}

func (c *Conversion) changeOf(namespace, name string) *ServiceChange {
	key := snapshot.Key{Namespace: namespace, Name: name}
	if c.Services[key] == nil {
		c.Services[key] = &ServiceChange{Annotations: map[string]string{}, AppProtocols: map[int]string{}}
	}
	return c.Services[key]
}

// AnnotateService requests an annotation on a Service. If two requests conflict, the first value wins, and the input field of the second
// gets a warning.
func (c *Conversion) AnnotateService(from Field, namespace, name, annotation, value string) {
	annotations := c.changeOf(namespace, name).Annotations
	annotations[annotation] = cmp.Or(annotations[annotation], value)
	if annotations[annotation] != value {
		from.Differs("%s applies to all routes to Service %s/%s, and another route needs the value %q",
			annotation, namespace, name, annotations[annotation])
	}
}

func (c *Conversion) RequestAppProtocol(from Field, namespace, name string, port int, protocol string) {
	protocolsByPort := c.changeOf(namespace, name).AppProtocols
	protocolsByPort[port] = cmp.Or(protocolsByPort[port], protocol)
	if protocolsByPort[port] != protocol {
		from.Differs(
			"port %d of Service %s/%s can have only one appProtocol, and another route needs %s", port, namespace, name, protocolsByPort[port])
	}
}

// Value is one line of a new Secret's data, such as one user in an htpasswd file. It has one of three forms:
//   - Secret and Key refer to an entry of an existing Secret. Namespace defaults to that of the new Secret.
//   - Text is a literal text that is public.
//   - Hidden is a literal text that is confidential, and is redacted in the report.
type Value struct{ Namespace, Secret, Key, Text, Hidden string }

// Secret is a new Secret that the converted objects need.
type Secret struct {
	snapshot.Key
	From *Object            // the input object that needs the Secret
	Keys map[string][]Value // the lines of each entry, by key
}

// RequestSecret requests a new Secret, and returns its name. The name always gets the suffix "-headgate" (copySuffix). The migration reads
// Secrets only by name and never lists them, so it cannot rely on the plain name being free.
func (c *Conversion) RequestSecret(from Field, namespace, name string, entries map[string][]Value) string {
	for _, values := range entries {
		for _, v := range values {
			c.in.secretLines[strings.TrimSpace(v.Hidden)] = true
		}
	}
	name, isNew := c.reserveName(objectID{kind: "Secret", namespace: namespace, name: name + copySuffix}, entries)
	if isNew {
		c.Secrets = append(c.Secrets, Secret{Namespace: namespace, Name: name, From: from.object, Keys: entries})
	}
	return name
}

// ReadableSecret returns the name under which headgate can read a Secret. The daemon reads only Secrets of certain types, such as Opaque
// and TLS. If the input shows that the Secret has such a type, the result is the Secret's own name. Otherwise ReadableSecret requests a
// copy of the entries named by keys, and returns the name of the copy.
func (c *Conversion) ReadableSecret(from Field, secret snapshot.Key, keys ...string) string {
	if o := c.in.Secret(secret); o != nil && IsReadable(o) {
		return secret.Name
	}
	values := map[string][]Value{}
	for _, key := range keys {
		values[key] = []Value{{Secret: secret.Name, Key: key}}
	}
	return c.RequestSecret(from, secret.Namespace, secret.Name, values)
}

// IsReadable reports whether a Secret has a type that the daemon reads from a cluster.
func IsReadable(secret *Object) bool {
	secretType := secret.Key("type").peekText()
	return secretType == "" || compose.ReadsSecretType(secretType)
}

func (s Secret) Manifest(in *Input) *Manifest {
	data := Map{}
	for _, key := range slices.Sorted(maps.Keys(s.Keys)) {
		var lines []string
		for _, v := range s.Keys[key] {
			line := v.Text + v.Hidden // At most one of the two is set.
			if v.Secret != "" {
				source, _ := in.SecretData(snapshot.Key{Namespace: cmp.Or(v.Namespace, s.Namespace), Name: v.Secret})
				line = source[v.Key]
				if line == "" {
					return nil
				}
			}
			lines = append(lines, line)
		}
		data[key] = strings.Join(lines, "\n")
	}
	return newManifest(s.From, "v1", objectID{kind: "Secret", namespace: s.Namespace, name: s.Name}, Map{"stringData": data})
}

// PassUnderscores is for a product that passes on request headers with "_" in their names, which nginx drops by default.
func (c *Conversion) PassUnderscores() { c.RequestSetting(Field{}, "headers.underscores", "true") }
