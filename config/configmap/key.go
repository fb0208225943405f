package configmap

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"headgate/config"
)

// Key is a key of ingress-nginx's ConfigMap.
type Key struct {
	Name string
	// Settings are the keys of headgate.yaml that it sets. Without any it has no effect.
	Settings []string
	// Note is the difference from ingress-nginx, or completes "has no effect because".
	Note string
	// Test is the function that proves it.
	Test string

	convert converter
	guard   guard
	// mayBeEmpty is set where an empty value is not the same as none.
	mayBeEmpty bool
}

// converter writes a value as headgate.yaml does: the entries of a list, or one text for each setting; nil sets nothing. all are
// the values of the ConfigMap.
type converter func(value string, all map[string]string) ([]string, error)

// guard says how a key restricts access.
type guard int

const (
	open guard = iota
	allowList
	denyList
	patternList
	authentication
)

// nobody is an address that no client has. An empty allow-list would admit everybody.
const nobody = "0.0.0.0/32"

func keysByName() map[string]Key {
	byName := map[string]Key{}
	for _, k := range Keys() {
		byName[k.Name] = k
	}
	return byName
}

func nobodyChose(string) bool { return false }

// set writes the key's value into those of its settings that are not chosen.
func (k Key) set(c *config.Config, values map[string]string, chosen func(string) bool) error {
	if k.convert == nil {
		return nil // kept by another release
	}
	texts, err := k.convert(values[k.Name], values)
	if err != nil || texts == nil {
		return err
	}
	for i, setting := range k.Settings {
		own := texts
		if len(k.Settings) > 1 {
			own = texts[i : i+1]
		}
		if !chosen(setting) {
			err = errors.Join(err, c.Set(setting, own...))
			c.NoteExplicit(setting)
		}
	}
	return err
}

// check holds a value to the rules of headgate.yaml.
func (k Key) check(value string) error {
	c := config.Default()
	if strings.HasPrefix(k.Name, "global-auth-") {
		c.GlobalAuth.URL = "http://auth.invalid/" // its companions are only checked beside it
	}
	if err := k.set(&c, map[string]string{k.Name: value}, nobodyChose); err != nil {
		return err
	}
	var wrong *config.FieldError
	if errors.As(c.Check(), &wrong) {
		return errors.New(wrong.Message)
	}
	return nil
}

// salvage returns as many valid entries of a wrong list as there is room for.
func (k Key) salvage(value string, check func(string) error) string {
	entries := words(value)
	if k.guard == patternList {
		entries = commaSeparated(value)
	}
	valid := func(list []string) bool { return check(strings.Join(list, ",")) == nil }
	entries = validEntries(entries, valid)
	for len(entries) > 0 && !valid(entries) {
		entries = entries[:len(entries)*9/10]
	}
	if len(entries) == 0 && k.guard == allowList {
		return nobody
	}
	return strings.Join(entries, ",")
}

// validEntries bisects, because lists are long and a check is slow.
func validEntries(list []string, valid func([]string) bool) []string {
	if valid(list) {
		return list
	}
	if len(list) <= 1 {
		return nil
	}
	return slices.Concat(validEntries(list[:len(list)/2], valid), validEntries(list[len(list)/2:], valid))
}

// trustingKeys returns the keys by which the ConfigMap, and not the file, lets a proxy name the client.
func trustingKeys(values map[string]string, file config.Config) []string {
	return slices.DeleteFunc([]string{"enable-real-ip", "use-forwarded-headers", "use-proxy-protocol"}, func(name string) bool {
		return !isOn(values[name]) || file.Chosen(keysByName()[name].Settings[0])
	})
}

// withImplied adds the defaults of ingress-nginx that differ from headgate's, where the ConfigMap turns their feature on.
func withImplied(values map[string]string, file config.Config) map[string]string {
	all := map[string]string{}
	if len(trustingKeys(values, file)) > 0 {
		all[proxyRealIPCIDR] = "0.0.0.0/0"
	}
	if values[collectorHost] != "" && !file.Chosen("tracing.endpoint") {
		all["enable-opentelemetry"], all[otelSampler] = "false", "AlwaysOn"
	}
	maps.Copy(all, values)
	return all
}
