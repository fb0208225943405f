// Package configmap applies the settings of an ingress-nginx ConfigMap to headgate's configuration. A value in headgate.yaml ("the file")
// always takes precedence. The daemon and the commands call Apply to get the effective configuration. Keys lists all ConfigMap keys, each
// with the settings that it maps to, or with the reason why it has no effect.
//
// If somebody edits proxy-body-size from "8m" to an invalid value, its last good value, 8m, stays in effect, and a problem is reported. The
// package does no I/O, except for loading and storing the last good values.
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

	object problem.Object // the ConfigMap to which problems are attributed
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

// Apply combines the configuration file with the ConfigMaps in s. An invalid value is replaced by its last good value from last.
// If a ConfigMap is missing or unreadable, all its last good values apply. verify may be nil.
func Apply(file config.Config, s *snapshot.Snapshot, last Kept, verify Verify) Result {
	r := &applier{fileConfig: file, snapshot: s, lastGood: last, keys: keysByName(), namedBy: "compat.ingressNginx.configMap"}
	r.apply(file.Compat.IngressNginx.ConfigMap, verify) // the common ConfigMap
	r.applyClasses(last.Classes, verify)                // the ConfigMaps of single Ingress classes
	r.recordPortConfigMaps(last.Ports)                  // saves the ConfigMaps of TCP and UDP ports as last good versions
	slices.SortFunc(r.Problems, problem.Compare)
	return r.Result
}

// apply applies the ConfigMap "namespace/name". If configMap is "", the result is the unchanged file.
func (r *applier) apply(configMap string, verify Verify) {
	name, hasConfigMap := config.ParseKey(configMap)
	if r.lastGood.ConfigMap != name.String() { // the last good values belong to a different ConfigMap
		// Keep only the flag that this host has served traffic without any ConfigMap, which does not depend on the ConfigMap's name.
		r.lastGood = Kept{servedWithoutConfigMap: r.lastGood.servedWithoutConfigMap}
	}
	r.lastGood.Classes = nil // applyClasses handles the values of the classes
	r.Config = r.fileConfig
	r.object = problem.ObjectOf("ConfigMap", &snapshot.Meta{Key: name})
	if hasConfigMap {
		r.read(name, verify)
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
	wanted := file.ConfigMaps()           // all ConfigMaps that the file names
	settings := file.SettingsConfigMaps() // only those with ingress-nginx settings, and not those of TCP and UDP ports
	for _, name := range settings {
		key, _ := config.ParseKey(name)
		found := s.ConfigMap(key)
		if found == nil {
			continue
		}
		// The values of these two keys are the names of further ConfigMaps.
		for _, key := range []string{addHeaders, proxySetHeaders} {
			if named, ok := config.ParseKey(strings.TrimSpace(found.Data[key])); ok {
				wanted = append(wanted, named)
			}
		}
	}
	slices.SortFunc(wanted, snapshot.Key.Compare)
	wanted = slices.Compact(wanted)
	inputs := &snapshot.Snapshot{}
	for _, key := range wanted {
		if found := s.ConfigMap(key); found != nil {
			inputs.ConfigMaps = append(inputs.ConfigMaps, found)
		}
	}
	// A fault is an error from reading the objects. Keep the faults that explain why a ConfigMap with settings is unreadable.
	for _, f := range s.Faults {
		if f.Kind == "ConfigMap" && slices.Contains(settings, f.Key.String()) && !f.Warning {
			inputs.Faults = append(inputs.Faults, f)
		}
	}
	return inputs, wanted
}

// applier holds the state for applying one ConfigMap.
type applier struct {
	Result
	fileConfig config.Config
	snapshot   *snapshot.Snapshot
	lastGood   Kept           // the result of the previous Apply
	keys       map[string]Key // all known ConfigMap keys
	// namedBy is the key of headgate.yaml that names the ConfigMap, for messages.
	namedBy string
}

// read validates the entries of a ConfigMap, or falls back to its last good values. It then builds the configuration and the warnings.
func (r *applier) read(name snapshot.Key, verify Verify) {
	found := r.snapshot.ConfigMap(name)
	if found == nil || found.Unreadable != "" {
		r.fallBackToLastGood(name, found)
	} else {
		r.object = problem.ObjectOf("ConfigMap", &found.Meta)
		r.Kept = Kept{ConfigMap: name.String(), Values: map[string]string{}}
		data := r.withDraftRestrictions(found)
		for _, key := range slices.Sorted(maps.Keys(data)) {
			r.acceptEntry(key, strings.TrimSpace(data[key]))
		}
		if verify != nil {
			r.replaceRejectedValues(verify)
		}
	}
	r.Config = r.overlay(r.Kept) // headgate.yaml plus the accepted values
	r.reportOverrides()          // about the keys that headgate.yaml overrides
	r.warnAboutSurprises()       // about the keys that apply, but may not do what their author expects
	r.checkSnippets()            // about the nginx directives in snippets that headgate cannot translate
}

// withDraftRestrictions returns the data to apply. That is simply found.Data, unless the ConfigMap comes from a manifest whose newest
// version is invalid. In that case, found is the last good version, and found.Draft has the readable parts of the invalid version. The
// draft's access restrictions then override found.Data, so that a typo elsewhere in the manifest cannot suppress a new restriction.
func (r *applier) withDraftRestrictions(found *snapshot.ConfigMap) map[string]string {
	draft, has := found.Draft.(*snapshot.ConfigMap)
	if !has {
		return found.Data
	}
	data := maps.Collect(maps.All(found.Data)) // a copy that, unlike the result of maps.Clone, is never nil
	for name, value := range draft.Data {
		mayRestrictAccess := r.keys[name].restriction != unrestricted || isGlobalSnippet(name)
		if mayRestrictAccess && strings.TrimSpace(value) != "" {
			data[name] = value
		}
	}
	return data
}

// fallBackToLastGood uses the last good values for a missing or unreadable ConfigMap, and reports the problem.
// placeholder is the snapshot's entry for an unreadable ConfigMap, or nil if the snapshot has no entry.
func (r *applier) fallBackToLastGood(name snapshot.Key, placeholder *snapshot.ConfigMap) {
	r.Kept = r.lastGood
	// Find out whether the ConfigMap exists but cannot be read. `unreadable` stays empty if it does not exist.
	unreadable := ""
	isFault := func(f snapshot.Fault) bool { return f.Kind == "ConfigMap" && f.Key == name && !f.Warning }
	if at := slices.IndexFunc(r.snapshot.Faults, isFault); at >= 0 {
		unreadable = r.snapshot.Faults[at].Origin + ": " + r.snapshot.Faults[at].Message
	} else if placeholder != nil {
		unreadable = placeholder.Unreadable
	}
	wasReadBefore := r.lastGood.ConfigMap != ""
	switch {
	case unreadable != "" && wasReadBefore:
		r.fail(wholeConfigMap, "it cannot be read: %s; until then its last values apply", unreadable)
	case unreadable != "":
		r.Unknown = unreadable
		r.UnknownConfigMap = name.String()
		r.fail(wholeConfigMap, "it cannot be read: %s; until then none of its keys applies", unreadable)
	case wasReadBefore:
		r.fail(wholeConfigMap, "it no longer exists, and its last values apply; to drop them, create it without data or remove %s", r.namedBy)
	case r.lastGood.servedWithoutConfigMap: // this host has already served traffic without ever seeing it
		r.Problems = append(r.Problems, problem.New(r.object, "", problem.InvalidConfigMap, "it does not exist; this host has always served "+
			"without it and continues, but a new host would serve nothing; create it, or remove "+r.namedBy).AsWarning())
	default: // it does not exist, and this host is new
		advice := "create it, or move its settings into headgate.yaml and remove " + r.namedBy
		r.Unknown = "it does not exist; " + advice
		r.UnknownConfigMap = name.String()
		r.fail(wholeConfigMap, "it does not exist, and a host that has never read it applies nothing; %s", advice)
	}
}

// acceptEntry validates one entry of the ConfigMap, and stores its value or a substitute in r.Kept.
func (r *applier) acceptEntry(name, value string) {
	key, known := r.keys[name]
	switch {
	case !known:
		r.warn(name, problem.UnusedSetting, "%s has no effect because ingress-nginx has no such key%s", problem.Quote(name), r.suggestKey(name))
		return
	case value == "" && !key.mayBeEmpty: // an empty value counts as an absent key
		return
	case len(key.Settings) == 0: // a known key that headgate does not support
		r.warn(name, problem.UnusedSetting, "%s has no effect because %s%s", name, key.Note, describeDroppedDirectives(name, value))
		return
	}
	var err error
	// These two keys name another ConfigMap. Replace that name by the headers that it contains.
	if name == addHeaders || name == proxySetHeaders {
		value, err = readHeaderConfigMap(r.snapshot, value)
	}
	if err == nil {
		err = key.validate(value)
	}
	// A valid snippet of nginx configuration can still make all paths fail closed, if headgate cannot translate it. Such an edit must not take
	// down a working gateway. So it counts as invalid if the previous snippet kept the paths open, and the previous snippet stays in effect.
	// For a key that is not a snippet, checkSnippetKeepsPathsOpen always returns nil.
	previous, hasPrevious := r.lastGood.Values[name]
	if err == nil && hasPrevious {
		previousIsHarmless := checkSnippetKeepsPathsOpen(name, previous, r.lastGood.Values) == nil
		if previousIsHarmless {
			err = checkSnippetKeepsPathsOpen(name, value, r.Kept.Values)
		}
	}
	if err != nil {
		r.substitute(key, value, err, key.validate)
		return
	}
	r.Kept.Values[name] = value
}

// substitute replaces an invalid value by its last good value, and reports err as a problem. check tests whether a replacement is valid.
//
// Without a last good value, an ordinary key gets its default. But an access restriction is not simply dropped: authentication fails
// closed, and a list keeps its valid entries.
func (r *applier) substitute(key Key, value string, err error, check func(string) error) {
	delete(r.Kept.Values, key.Name)
	consequence := "the default applies" // ends the problem's message; each case below replaces it
	// The previous run may have stored only the valid entries of an invalid list. It has then listed the key in Broken, and that value does
	// not count as a last good value.
	last, found := r.lastGood.Values[key.Name]
	hasLastGood := found && !slices.Contains(r.lastGood.Broken, key.Name)
	switch {
	case r.fileConfig.IsSetByAdmin(key.Settings[0]):
		consequence = "nothing changes, because " + key.Settings[0] + " in headgate.yaml wins anyway"
	case hasLastGood && check(last) == nil:
		r.Kept.Values[key.Name] = last
		consequence = "its last good value applies"
	// The snippet passes headgate's own validation, so it is nginx that has rejected it. The caller, replaceRejectedValues, keeps such a
	// snippet, because dropping it would also drop its access restrictions.
	case isGlobalSnippet(key.Name) && key.validate(value) == nil:
		consequence = "each Ingress keeps its last good version, or answers 503"
	case key.restriction == authentication:
		r.Kept.Broken = append(r.Kept.Broken, key.Name)
		consequence = "the paths that need global authentication answer 503"
	case key.restriction != unrestricted:
		r.Kept.Broken = append(r.Kept.Broken, key.Name)
		consequence = "only its valid entries apply"
		r.Kept.Values[key.Name] = key.salvage(value, check)
	}
	r.fail(key.Name, "%s: %v; until then %s", key.Name, err, consequence)
}

// replaceRejectedValues handles values that only nginx can reject, such as an unknown cipher.
// If nginx accepts the file but not the combined configuration, it adds the values one by one to find the faulty ones.
func (r *applier) replaceRejectedValues(verify Verify) {
	if err := verify(r.overlay(r.Kept)); err == nil {
		return
	}
	if err := verify(r.fileConfig); err != nil {
		return // the ConfigMap is not the cause
	}
	requested := r.Kept.Values
	r.Kept.Values = map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(requested)) {
		// check verifies one value of this key, together with the values that have been accepted so far.
		check := func(value string) error {
			values := maps.Clone(r.Kept.Values)
			values[name] = value
			return verify(r.overlay(Kept{Values: values}))
		}
		if err := check(requested[name]); err != nil {
			r.substitute(r.keys[name], requested[name], fmt.Errorf("the proxy does not accept it: %w", err), check)
		} else {
			r.Kept.Values[name] = requested[name]
		}
	}
	// Put back the snippets for which substitute has found no replacement.
	for name, value := range requested {
		if _, kept := r.Kept.Values[name]; !kept && isGlobalSnippet(name) {
			r.Kept.Values[name] = value // dropping a snippet would also drop its access restrictions
		}
	}
}

func isGlobalSnippet(key string) bool {
	return key == "http-snippet" || key == "server-snippet" || key == "location-snippet"
}

// overlay returns the file's configuration, with the ConfigMap values applied to all settings that the file does not set.
func (r *applier) overlay(k Kept) config.Config {
	c := r.fileConfig
	values := withImpliedDefaults(k.Values, r.fileConfig)
	for _, name := range slices.Sorted(maps.Keys(values)) {
		_ = r.keys[name].applyTo(&c, values, r.fileConfig.IsSetByAdmin) // the values were validated earlier
	}
	// If a key of global authentication is invalid, the paths that need that authentication fail closed. But without global-auth-url,
	// authentication is not in use, and a mistake in one of its other keys closes nothing.
	for _, name := range k.Broken {
		if key := r.keys[name]; key.restriction == authentication && !r.fileConfig.IsSetByAdmin(key.Settings[0]) {
			if c.GlobalAuth.URL != "" || name == globalAuthURL {
				c.GlobalAuth.Closed = true
			}
		}
	}
	return c
}

// fail reports an error about one key of the ConfigMap, or about wholeConfigMap.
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
