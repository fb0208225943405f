package configmap

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"headgate/config"
)

// Key describes how one key of ingress-nginx's ConfigMap maps to the settings of headgate.yaml.
type Key struct {
	Name string
	// Settings are the settings of headgate.yaml that the key controls. A key without settings has no effect.
	Settings []string
	// Note describes how headgate's behaviour differs from ingress-nginx. For a key without settings, it gives the reason, and completes
	// the sentence "KEY has no effect because …".
	Note string
	Test string

	convert     converter
	restriction restriction
	// mayBeEmpty is true if an empty value is meaningful. Otherwise an empty value counts as an absent key.
	mayBeEmpty bool
}

// converter translates a ConfigMap value into the syntax of headgate.yaml. For a key with several settings, it returns one string per
// setting. Otherwise it returns the single value, or the entries of a list. A nil result leaves the settings unchanged.
// all is the whole ConfigMap, for keys that depend on each other.
type converter func(value string, all map[string]string) ([]string, error)

// restriction says how a key restricts access. If such a key has an invalid value, ignoring it would admit unwanted clients.
type restriction int

const (
	unrestricted   restriction = iota
	allowList                  // networks that are admitted or trusted
	denyList                   // networks that are rejected
	patternList                // patterns of header values that are rejected
	authentication             // a setting of global authentication
)

// noClientCIDR matches no client. It stands in for an empty allow-list, which would admit every client.
const noClientCIDR = "0.0.0.0/32"

func keysByName() map[string]Key {
	byName := map[string]Key{}
	for _, k := range Keys() {
		byName[k.Name] = k
	}
	return byName
}

func noneSetByAdmin(string) bool { return false }

// A value in headgate.yaml takes precedence, so applyTo skips the settings for which isSetByAdmin is true.
func (k Key) applyTo(c *config.Config, values map[string]string, isSetByAdmin func(string) bool) error {
	if k.convert == nil {
		return nil // This release does not support the key, but another release has stored it among the last good values.
	}
	converted, err := k.convert(values[k.Name], values)
	if err != nil || converted == nil {
		return err
	}
	for i, setting := range k.Settings {
		settingValues := converted
		if len(k.Settings) > 1 { // the converter has returned one string for each setting
			settingValues = converted[i : i+1]
		}
		if !isSetByAdmin(setting) {
			err = errors.Join(err, c.Set(setting, settingValues...))
			c.MarkExplicit(setting)
		}
	}
	return err
}

func (k Key) validate(value string) error {
	c := config.Default()
	if strings.HasPrefix(k.Name, "global-auth-") {
		c.GlobalAuth.URL = "http://auth.invalid/" // the other globalAuth settings are validated only if a URL is set
	}
	if err := k.applyTo(&c, map[string]string{k.Name: value}, noneSetByAdmin); err != nil {
		return err
	}
	if fieldErr, ok := errors.AsType[*config.FieldError](c.Check()); ok {
		return errors.New(fieldErr.Message)
	}
	return nil
}

// If nothing is left of an allow-list, the result admits no client.
func (k Key) salvage(value string, check func(string) error) string {
	entries := splitWords(value)
	if k.restriction == patternList {
		entries = splitCommas(value)
	}
	isValid := func(list []string) bool { return check(strings.Join(list, ",")) == nil }
	entries = validEntries(entries, isValid)
	// The remaining entries are valid one by one, but the list may still be too long. Drop a tenth at a time from its end.
	for len(entries) > 0 && !isValid(entries) {
		entries = entries[:len(entries)*9/10]
	}
	if len(entries) == 0 && k.restriction == allowList {
		return noClientCIDR
	}
	return strings.Join(entries, ",")
}

// validEntries bisects the list instead of checking each entry, because lists are long and checks are slow.
func validEntries(list []string, valid func([]string) bool) []string {
	if valid(list) {
		return list
	}
	if len(list) <= 1 {
		return nil
	}
	return slices.Concat(validEntries(list[:len(list)/2], valid), validEntries(list[len(list)/2:], valid))
}

func clientIPTrustKeys(values map[string]string, file config.Config) []string {
	return slices.DeleteFunc([]string{"enable-real-ip", "use-forwarded-headers", "use-proxy-protocol"}, func(name string) bool {
		if !isOn(values[name]) {
			return true
		}
		equivalentSetting := keysByName()[name].Settings[0]
		return file.IsSetByAdmin(equivalentSetting)
	})
}

// withImpliedDefaults returns values plus some defaults of ingress-nginx that differ from headgate's. A default is added only if the
// ConfigMap enables its feature.
func withImpliedDefaults(values map[string]string, file config.Config) map[string]string {
	result := map[string]string{}
	if len(clientIPTrustKeys(values, file)) > 0 {
		result[proxyRealIPCIDR] = "0.0.0.0/0"
	}
	if values[collectorHost] != "" && !file.IsSetByAdmin("tracing.endpoint") {
		// Supply two defaults of ingress-nginx: naming a collector does not turn tracing on, and once it is on, every request is sampled.
		result["enable-opentelemetry"] = "false"
		result[otelSampler] = "AlwaysOn"
	}
	maps.Copy(result, values)
	return result
}
