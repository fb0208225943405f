// Package configmap applies the settings of an ingress-nginx ConfigMap to headgate's configuration. A value in headgate.yaml ("the file")
// always takes precedence. The daemon and the commands call Apply to get the effective configuration. Keys lists all ConfigMap keys, each
// with the settings that it maps to, or with the reason why it has no effect.
//
// If somebody edits proxy-body-size from "8m" to an invalid value, its last good value, 8m, stays in effect, and a problem is reported. For
// that purpose, each call of Apply returns the values that it has accepted (Result.Kept), and the next call gets them as lastGood.
// The package does no I/O, except for loading and storing those values.
package configmap

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/config"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// wholeConfigMap takes the place of a key for a problem that is not about a single key.
const wholeConfigMap = ""

// Result is the effective configuration, with the problems that were found in the ConfigMaps.
type Result struct {
	Config config.Config
	Kept   Kept // the last good values, to store and to pass to the next Apply
	// Applied lists the ConfigMap keys that are in effect, sorted.
	Applied  []string
	Problems []problem.Problem
	// AppliedToClass is like Applied, for each Ingress class that has its own ConfigMap.
	AppliedToClass map[string][]string
	// UnknownConfigMap names a ConfigMap whose content is unknown: it is missing or unreadable, and has never been read. Config then lacks any
	// access restrictions that the ConfigMap sets.
	UnknownConfigMap string
	// Unknown says why the content of UnknownConfigMap is unknown, for example "it does not exist", and what to do.
	Unknown string

	object problem.Object
}

// Verify returns an error if nginx would reject a configuration.
type Verify func(config.Config) error

// VerifyTLS wraps try so that it runs only if the ciphers or curves have changed. They are the only settings that headgate cannot validate
// without nginx. accepted has the TLS settings that nginx is known to accept, and the returned function updates it after each successful
// try.
func VerifyTLS(accepted config.TLS, try Verify) Verify {
	return func(c config.Config) error {
		if c.TLS.Ciphers == accepted.Ciphers && c.TLS.Curves == accepted.Curves {
			return nil
		}
		err := try(c)
		if err == nil {
			accepted = c.TLS
		}
		return err
	}
}

// Apply combines the configuration file with the ConfigMaps in s. An invalid value is replaced by its value in lastGood.
// If a ConfigMap is missing or unreadable, all its last good values apply. verify may be nil.
func Apply(file config.Config, s *snapshot.Snapshot, lastGood Kept, verify Verify) Result {
	a := &applier{fileConfig: file, snapshot: s, lastGood: lastGood, keys: keysByName(), namingSetting: "compat.ingressNginx.configMap"}
	a.apply(file.Compat.IngressNginx.ConfigMap, verify)
	a.applyClasses(lastGood.Classes, verify)
	a.recordPortConfigMaps(lastGood.Ports)
	slices.SortFunc(a.Problems, problem.Compare)
	return a.Result
}

func (a *applier) apply(configMap string, verify Verify) {
	name, hasConfigMap := config.ParseKey(configMap)
	if a.lastGood.ConfigMap != name.String() { // the last good values belong to a different ConfigMap
		// Keep only the flag that this host has served traffic without any ConfigMap, which does not depend on the ConfigMap's name.
		a.lastGood = Kept{servedWithoutConfigMap: a.lastGood.servedWithoutConfigMap}
	}
	a.lastGood.Classes = nil // applyClasses handles the values of the classes
	a.Config = a.fileConfig
	a.object = problem.ObjectOf("ConfigMap", &snapshot.Meta{Key: name})
	if hasConfigMap {
		a.read(name, verify)
	}
}

// Restore rebuilds the result of the last Apply from the stored values. It is used at startup, before the cluster has been read.
func Restore(file config.Config, kept Kept) Result {
	// With an empty snapshot, every ConfigMap counts as missing, so its last good values apply.
	r := Apply(file, &snapshot.Snapshot{}, kept, nil)
	r.Problems = nil          // They only report that the ConfigMaps are missing.
	r.Kept.Ports = kept.Ports // Apply has dropped the ConfigMaps of TCP and UDP ports, because it took them for deleted.
	return r
}

// Inputs returns the subset of s that Apply reads, and the sorted names of the ConfigMaps that Apply looks for.
// It uses only the sections compat and ingressClasses of the file.
func Inputs(file config.Config, s *snapshot.Snapshot) (*snapshot.Snapshot, []snapshot.Key) {
	wanted := file.ConfigMaps()
	settingsConfigMaps := file.SettingsConfigMaps()
	for _, name := range settingsConfigMaps {
		objectKey, _ := config.ParseKey(name)
		found := s.ConfigMap(objectKey)
		if found == nil {
			continue
		}
		// The values of these two keys are the names of further ConfigMaps.
		for _, dataKey := range []string{addHeaders, proxySetHeaders} {
			if headersConfigMap, ok := config.ParseKey(strings.TrimSpace(found.Data[dataKey])); ok {
				wanted = append(wanted, headersConfigMap)
			}
		}
	}
	slices.SortFunc(wanted, snapshot.Key.Compare)
	wanted = slices.Compact(wanted)
	inputs := &snapshot.Snapshot{}
	for _, objectKey := range wanted {
		if found := s.ConfigMap(objectKey); found != nil {
			inputs.ConfigMaps = append(inputs.ConfigMaps, found)
		}
	}
	// A fault is an error from reading the objects. Keep the faults that explain why a ConfigMap with settings is unreadable.
	for _, f := range s.Faults {
		if f.Kind == "ConfigMap" && slices.Contains(settingsConfigMaps, f.Key.String()) && !f.Warning {
			inputs.Faults = append(inputs.Faults, f)
		}
	}
	return inputs, wanted
}

type applier struct {
	Result

	fileConfig config.Config
	snapshot   *snapshot.Snapshot
	lastGood   Kept
	keys       map[string]Key
	// namingSetting is the key of headgate.yaml that names the ConfigMap, for messages.
	namingSetting string
}

func (a *applier) read(name snapshot.Key, verify Verify) {
	found := a.snapshot.ConfigMap(name)
	if found == nil || found.Unreadable != "" {
		a.fallBackToLastGood(name, found)
	} else {
		a.object = problem.ObjectOf("ConfigMap", &found.Meta)
		a.Kept = Kept{ConfigMap: name.String(), Values: map[string]string{}}
		data := a.withDraftRestrictions(found)
		for _, key := range slices.Sorted(maps.Keys(data)) {
			a.acceptEntry(key, strings.TrimSpace(data[key]))
		}
		if verify != nil {
			a.replaceRejectedValues(verify)
		}
	}
	a.Config = a.overlay(a.Kept)
	a.reportOverrides()
	a.warnAboutSurprises()
	a.checkSnippets()
}

// The access restrictions of a draft override found.Data, so that a typo elsewhere in the manifest cannot suppress a new restriction.
func (a *applier) withDraftRestrictions(found *snapshot.ConfigMap) map[string]string {
	draft, hasDraft := found.Draft.(*snapshot.ConfigMap)
	if !hasDraft {
		return found.Data
	}
	data := maps.Collect(maps.All(found.Data)) // a copy that, unlike the result of maps.Clone, is never nil
	for name, value := range draft.Data {
		mayRestrictAccess := a.keys[name].restriction != unrestricted || isGlobalSnippet(name)
		if mayRestrictAccess && strings.TrimSpace(value) != "" {
			data[name] = value
		}
	}
	return data
}

// placeholder is the snapshot's entry for an unreadable ConfigMap, or nil if the snapshot has no entry.
func (a *applier) fallBackToLastGood(name snapshot.Key, placeholder *snapshot.ConfigMap) {
	a.Kept = a.lastGood
	unreadable := ""
	isFault := func(f snapshot.Fault) bool { return f.Kind == "ConfigMap" && f.Key == name && !f.Warning }
	if at := slices.IndexFunc(a.snapshot.Faults, isFault); at >= 0 {
		unreadable = a.snapshot.Faults[at].Origin + ": " + a.snapshot.Faults[at].Message
	} else if placeholder != nil {
		unreadable = placeholder.Unreadable
	}
	wasReadBefore := a.lastGood.ConfigMap != ""
	switch {
	case unreadable != "" && wasReadBefore:
		a.fail(wholeConfigMap, "the ConfigMap cannot be read: %s; until that is fixed, its last values apply", unreadable)
	case unreadable != "":
		a.Unknown = unreadable
		a.UnknownConfigMap = name.String()
		a.fail(wholeConfigMap, "the ConfigMap cannot be read: %s; until that is fixed, none of its keys applies", unreadable)
	case wasReadBefore:
		a.fail(wholeConfigMap,
			"the ConfigMap no longer exists, so its last values still apply; to drop them, create it without data or remove %s",
			a.namingSetting)
	case a.lastGood.servedWithoutConfigMap: // this host has already served traffic without ever seeing it
		a.Problems = append(a.Problems, problem.New(a.object, "", problem.InvalidConfigMap, "it does not exist; this host has always served "+
			"without it and continues, but a new host would serve nothing; create it, or remove "+a.namingSetting).AsWarning())
	default: // it does not exist, and this host is new
		advice := "create it, or move its settings into headgate.yaml and remove " + a.namingSetting
		a.Unknown = "it does not exist; " + advice
		a.UnknownConfigMap = name.String()
		a.fail(wholeConfigMap, "the ConfigMap does not exist, and a host that has never read it applies no changes to its proxy; %s", advice)
	}
}

func (a *applier) acceptEntry(name, value string) {
	key, known := a.keys[name]
	switch {
	case !known:
		a.warn(name, problem.UnusedSetting, "%s has no effect because ingress-nginx has no such key%s", problem.Quote(name), a.suggestKey(name))
		return
	case value == "" && !key.mayBeEmpty:
		return
	case len(key.Settings) == 0: // a known key that headgate does not support
		a.warn(name, problem.UnusedSetting, "%s has no effect because %s%s", name, key.Note, describeDroppedDirectives(name, value))
		return
	}
	var err error
	if name == addHeaders || name == proxySetHeaders {
		value, err = readHeaderConfigMap(a.snapshot, value)
	}
	if err == nil {
		err = key.validate(value)
	}
	// Some keys, such as server-snippet, hold nginx configuration. If headgate cannot translate such a snippet, all paths may fail closed,
	// and an edit must not take down a working gateway in that way. So if the previous snippet kept the paths open and the new one would
	// not, treat the new one as invalid.
	previous, hasPrevious := a.lastGood.Values[name]
	if err == nil && hasPrevious {
		previousIsHarmless := checkSnippetKeepsPathsOpen(name, previous, a.lastGood.Values) == nil
		if previousIsHarmless {
			err = checkSnippetKeepsPathsOpen(name, value, a.Kept.Values)
		}
	}
	if err != nil {
		a.substitute(key, value, err, key.validate)
		return
	}
	a.Kept.Values[name] = value
}

// An invalid access restriction without a last good value is not simply dropped: authentication fails closed, and a list keeps its valid
// entries.
func (a *applier) substitute(key Key, value string, err error, check func(string) error) {
	delete(a.Kept.Values, key.Name)
	consequence := "the default applies"
	// If the key was already invalid in the previous run, it is listed in Broken. Its stored value is then only the valid part of a list,
	// which does not count as a last good value.
	lastValue, found := a.lastGood.Values[key.Name]
	hasLastGood := found && !slices.Contains(a.lastGood.Broken, key.Name)
	switch {
	case a.fileConfig.IsSetByAdmin(key.Settings[0]):
		consequence = "nothing changes, because " + key.Settings[0] + " in headgate.yaml wins anyway"
	case hasLastGood && check(lastValue) == nil:
		a.Kept.Values[key.Name] = lastValue
		consequence = "its last good value applies"
	case isGlobalSnippet(key.Name) && key.validate(value) == nil:
		// headgate accepts the snippet, so it is nginx that has rejected it. replaceRejectedValues puts it back afterwards, because dropping
		// it would also drop its access restrictions.
		consequence = "each Ingress keeps its last good version, or answers 503"
	case key.restriction == authentication:
		a.Kept.Broken = append(a.Kept.Broken, key.Name)
		consequence = "the paths that need global authentication answer 503"
	case key.restriction != unrestricted:
		a.Kept.Broken = append(a.Kept.Broken, key.Name)
		consequence = "only its valid entries apply"
		a.Kept.Values[key.Name] = key.salvage(value, check)
	}
	a.fail(key.Name, "%s: %v; until then %s", key.Name, err, consequence)
}

// replaceRejectedValues handles values that only nginx can reject, such as an unknown cipher.
// If nginx accepts the file but not the combined configuration, it adds the values one by one to find the faulty ones.
func (a *applier) replaceRejectedValues(verify Verify) {
	if err := verify(a.overlay(a.Kept)); err == nil {
		return
	}
	if err := verify(a.fileConfig); err != nil {
		return // the ConfigMap is not the cause
	}
	requested := a.Kept.Values
	a.Kept.Values = map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(requested)) {
		check := func(value string) error {
			values := maps.Clone(a.Kept.Values)
			values[name] = value
			return verify(a.overlay(Kept{Values: values}))
		}
		if err := check(requested[name]); err != nil {
			a.substitute(a.keys[name], requested[name], fmt.Errorf("the proxy does not accept it: %w", err), check)
		} else {
			a.Kept.Values[name] = requested[name]
		}
	}
	for name, value := range requested {
		if _, kept := a.Kept.Values[name]; !kept && isGlobalSnippet(name) {
			a.Kept.Values[name] = value // dropping a snippet would also drop its access restrictions
		}
	}
}

func isGlobalSnippet(key string) bool {
	return key == "http-snippet" || key == "server-snippet" || key == "location-snippet"
}

func (a *applier) overlay(kept Kept) config.Config {
	c := a.fileConfig
	values := withImpliedDefaults(kept.Values, a.fileConfig)
	for _, name := range slices.Sorted(maps.Keys(values)) {
		_ = a.keys[name].applyTo(&c, values, a.fileConfig.IsSetByAdmin) // the values were validated earlier
	}
	// If a key of global authentication is invalid, the paths that need that authentication fail closed. But without global-auth-url,
	// authentication is not in use, and a mistake in one of its other keys closes nothing.
	for _, name := range kept.Broken {
		key := a.keys[name]
		breaksAuthentication := key.restriction == authentication && !a.fileConfig.IsSetByAdmin(key.Settings[0])
		usesAuthentication := c.GlobalAuth.URL != "" || name == globalAuthURL
		if breaksAuthentication && usesAuthentication {
			c.GlobalAuth.Closed = true
		}
	}
	return c
}

func (r *Result) fail(key, format string, args ...any) {
	p := problem.New(r.object, "", problem.InvalidConfigMap, fmt.Sprintf(format, args...)).WithEffect(problem.LeftOut)
	if key != wholeConfigMap {
		p.Field = "data[" + key + "]"
	}
	r.Problems = append(r.Problems, p)
}

func (r *Result) warn(key string, reason problem.Reason, format string, args ...any) {
	r.Problems = append(r.Problems, problem.Problem{
		Object: r.object, Field: "data[" + key + "]", Reason: reason, Message: fmt.Sprintf(format, args...), Warning: true,
	})
}
