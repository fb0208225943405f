package config

import (
	"reflect"
	"strings"
)

// Check validates a Config that was built in code. It returns the same errors as Load, but without file positions, and it does not
// require a source of Kubernetes objects.
func (c Config) Check() error { return joinFieldErrors(validate(&c)) }

func (c Config) HasSource() bool { return c.Standalone || c.Kubeconfig != "" || len(c.Manifests) > 0 }

func (c Config) Changes(next Config) []Key {
	var changed []Key
	for _, k := range Keys() {
		valueChanged := !reflect.DeepEqual(c.Value(k.Name), next.Value(k.Name))
		if valueChanged || keyPresenceChanged(k, &c, &next) {
			changed = append(changed, k)
		}
	}
	return changed
}

// keyPresenceChanged reports whether adding the key to the file or removing it from the file has an effect, although its value is the
// default in both configurations.
func keyPresenceChanged(k Key, old, next *Config) bool {
	// A few keys have a default with exceptions. Writing the key removes the exceptions.
	if old.IsExplicitDefault(k.Name) != next.IsExplicitDefault(k.Name) {
		return true
	}
	// An ingress-nginx ConfigMap may set a key that the file leaves out, unless the key needs a restart. So writing the key into the file
	// takes it away from the ConfigMap. Written lists the keys in the file, and is nil without such a ConfigMap.
	bothUseConfigMap := old.Written != nil && next.Written != nil
	if !bothUseConfigMap || k.Change != ByReload {
		return false
	}
	return contains(old.Written, k.Name) != contains(next.Written, k.Name)
}

// Reloaded returns the configuration that the daemon uses after `headgate reload`. It has the values of next, except that keys which
// need a restart of the daemon keep their values from c. Keys that only the separate VIP process reads also come from next, because
// they do not affect the daemon. c is not modified.
func (c Config) Reloaded(next Config) Config {
	for _, k := range Keys() {
		if k.Change != ByRestart {
			fieldByKey(&c, k.Name).Set(fieldByKey(&next, k.Name))
		}
	}
	c.MembersLackKey = next.MembersLackKey
	// These two lists record which keys the file sets. They are not keys themselves, so the loop has not copied them.
	c.ExplicitDefaults = next.ExplicitDefaults
	if next.Written != nil {
		c.Written = next.Written
	}
	return c
}

// Value returns the value of a key such as "proxy.mode". It panics if the key does not exist.
func (c Config) Value(key string) any { return fieldByKey(&c, key).Interface() }

func fieldByKey(c *Config, key string) reflect.Value {
	value := reflect.ValueOf(c).Elem()
	for part := range strings.SplitSeq(key, ".") {
		value = value.Field(fieldIndex(value.Type(), part))
	}
	return value
}

func fieldIndex(t reflect.Type, tag string) int {
	for i := range t.NumField() {
		if t.Field(i).Tag.Get("mapstructure") == tag {
			return i
		}
	}
	panic("config: no field has the key " + tag)
}
