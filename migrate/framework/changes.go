package framework

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
)

// wish is a key of headgate.yaml.
type wish struct {
	from   Field
	key    string
	values []string
}

// Set asks for a key of headgate.yaml. A refused value, or one that contradicts an earlier one, is reported at from.
func (c *Conversion) Set(from Field, key string, values ...string) {
	first := c.settings[key]
	switch {
	case first == nil:
		c.settings[key] = &wish{from, key, values}
		c.wishes = append(c.wishes, c.settings[key])
	case strings.HasPrefix(key, "acme.") && strings.HasSuffix(key, "s"): // lists of names add up
		first.values = slices.Compact(slices.Sorted(slices.Values(slices.Concat(first.values, values))))
		c.wishes = append(c.wishes, first)
	case !slices.Equal(first.values, values):
		from.Differs("%s of headgate.yaml holds for all Gateways, and has the value of %s", key, first.from.origin())
	}
}

// grantWishes goes on while that helps, because some keys need others.
func (c *Conversion) grantWishes() {
	for before := 0; before != len(c.wishes); {
		before = len(c.wishes)
		c.wishes = slices.DeleteFunc(c.wishes, func(w *wish) bool { return c.options.Set(w.key, w.from.origin(), w.values...) })
	}
	for _, w := range c.wishes {
		w.from.Differs("headgate does not accept its value for %s; give --set %[1]s=VALUE", w.key)
	}
	c.wishes = nil
}

// ServiceChange is what a Service of the input must be given.
type ServiceChange struct {
	Annotations map[string]string
	// AppProtocols are by the numbers of the ports.
	AppProtocols map[int]string
}

func (c *Conversion) changeOf(namespace, name string) *ServiceChange {
	key := snapshot.Key{Namespace: namespace, Name: name}
	c.Services[key] = cmp.Or(c.Services[key], &ServiceChange{map[string]string{}, map[int]string{}})
	return c.Services[key]
}

// AnnotateService asks for an annotation on a Service. The plan has the command.
func (c *Conversion) AnnotateService(from Field, namespace, name, annotation, value string) {
	all := c.changeOf(namespace, name).Annotations
	if all[annotation] = cmp.Or(all[annotation], value); all[annotation] != value {
		from.Differs("%s holds for all routes of Service %s/%s, and another one needs the value %q", annotation, namespace, name, all[annotation])
	}
}

// AppProtocol asks for the appProtocol of a Service's port. The plan has the command.
func (c *Conversion) AppProtocol(from Field, namespace, name string, port int, protocol string) {
	all := c.changeOf(namespace, name).AppProtocols
	if all[port] = cmp.Or(all[port], protocol); all[port] != protocol {
		from.Differs("port %d of Service %s/%s has one appProtocol, and another route needs %s", port, namespace, name, all[port])
	}
}

// Value is a line of a key of a new Secret: a copy of Key of an existing Secret, a Text that is no secret, or a Hidden one.
type Value struct{ Namespace, Secret, Key, Text, Hidden string }

// Secret is one that the output needs.
type Secret struct {
	snapshot.Key
	From *Object
	Keys map[string][]Value
}

// Secret asks for a new Secret, and returns its name. That always has the suffix, because Secrets are not listed.
func (c *Conversion) Secret(from Field, namespace, name string, keys map[string][]Value) string {
	for _, values := range keys {
		for _, v := range values {
			c.in.lent[strings.TrimSpace(v.Hidden)] = true
		}
	}
	name, isNew := c.name(id{"", "Secret", namespace, name + suffix}, keys)
	if isNew {
		c.Secrets = append(c.Secrets, Secret{snapshot.Key{Namespace: namespace, Name: name}, from.object, keys})
	}
	return name
}

// ReadableSecret returns the name of a Secret that headgate can read. That is a copy of some keys, unless the input shows that its type
// is Opaque or that of TLS.
func (c *Conversion) ReadableSecret(from Field, secret snapshot.Key, keys ...string) string {
	if o := c.in.Secret(secret); o != nil && IsReadable(o) {
		return secret.Name
	}
	values := map[string][]Value{}
	for _, key := range keys {
		values[key] = []Value{{Secret: secret.Name, Key: key}}
	}
	return c.Secret(from, secret.Namespace, secret.Name, values)
}

// IsReadable reports whether the daemon reads a Secret from a cluster.
func IsReadable(secret *Object) bool {
	name := secret.Key("type").text()
	return name == "" || compose.ReadsSecretType(name)
}

// Manifest returns the Secret with its values, or nil if the input lacks one of them.
func (s Secret) Manifest(in *Input) *Manifest {
	data := Map{}
	for _, key := range slices.Sorted(maps.Keys(s.Keys)) {
		var lines []string
		for _, v := range s.Keys[key] {
			line := v.Text + v.Hidden
			if v.Secret != "" {
				source, _ := in.SecretData(snapshot.Key{Namespace: cmp.Or(v.Namespace, s.Namespace), Name: v.Secret})
				if line = source[v.Key]; line == "" {
					return nil
				}
			}
			lines = append(lines, line)
		}
		data[key] = strings.Join(lines, "\n")
	}
	return newManifest(s.From, "v1", id{"", "Secret", s.Namespace, s.Name}, Map{"stringData": data})
}
