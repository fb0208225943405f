// Package configmap applies the ConfigMap of ingress-nginx wherever headgate's own configuration does not set a value. Keys lists all
// ConfigMap keys: each one maps to keys of headgate.yaml, or explains why it has no effect. The daemon and the commands call Apply to
// get the effective settings. The only I/O is the file of last good values.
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

// Result is the effective configuration, and how it came about.
type Result struct {
	Config config.Config
	Kept   Kept
	// Applied are the keys of the ConfigMap that are in force, sorted.
	Applied  []string
	Problems []problem.Problem
	// AppliedToClass has the same for each class with a ConfigMap of its own.
	AppliedToClass map[string][]string
	// Unknown says why UnknownConfigMap is missing or unreadable, if it was never read: restrictions may be missing from Config.
	Unknown, UnknownConfigMap string

	object problem.Object
}

// Verify says why the proxy would refuse a configuration.
type Verify func(config.Config) error

// VerifyTLS calls try only for new TLS settings: their names are all that nginx knows better than the configuration's own check.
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

// Apply lays the ConfigMap in s under file. A wrong value is replaced by the one in last, and so is a ConfigMap that is missing or
// cannot be read. verify may be nil.
func Apply(file config.Config, s *snapshot.Snapshot, last Kept, verify Verify) Result {
	r := &reading{file: file, snapshot: s, last: last, keys: keysByName(), namedBy: "compat.ingressNginx.configMap"}
	r.apply(file.Compat.IngressNginx.ConfigMap, verify)
	r.applyClasses(last.Classes, verify)
	r.keepPorts(last.Ports)
	slices.SortFunc(r.Problems, problem.Compare)
	return r.Result
}

// apply reads one ConfigMap, which is written as namespace/name. With "", the result is the file.
func (r *reading) apply(configMap string, verify Verify) {
	name, named := config.ParseKey(configMap)
	if r.last.ConfigMap != name.String() {
		r.last = Kept{servedWithout: r.last.servedWithout}
	}
	r.last.Classes = nil
	r.Config = r.file
	r.object = problem.ObjectOf("ConfigMap", &snapshot.Meta{Key: name})
	if named {
		r.read(name, verify)
	}
}

// Restore gives the configuration that Apply gave, before any source has been read.
func Restore(file config.Config, kept Kept) Result {
	r := Apply(file, &snapshot.Snapshot{}, kept, nil)
	r.Problems = nil
	r.Kept.Ports = kept.Ports
	return r
}

// Inputs returns a snapshot with only what Apply reads of s, and the names of the ConfigMaps that it looks for, sorted.
// It uses only the keys compat and ingressClasses of the file.
func Inputs(file config.Config, s *snapshot.Snapshot) (*snapshot.Snapshot, []snapshot.Key) {
	wanted := file.ConfigMaps()
	settings := file.SettingsConfigMaps()
	for _, name := range settings {
		key, _ := config.ParseKey(name)
		found := s.ConfigMap(key)
		if found == nil {
			continue
		}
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
	for _, f := range s.Faults {
		if f.Kind == "ConfigMap" && slices.Contains(settings, f.Key.String()) && !f.Warning {
			inputs.Faults = append(inputs.Faults, f)
		}
	}
	return inputs, wanted
}

// reading is one Apply.
type reading struct {
	Result
	file     config.Config
	snapshot *snapshot.Snapshot
	last     Kept
	keys     map[string]Key
	// namedBy is the key of the file that names the ConfigMap.
	namedBy string
}

func (r *reading) read(name snapshot.Key, verify Verify) {
	found := r.snapshot.ConfigMap(name)
	if found == nil || found.Unreadable != "" {
		r.without(name, found)
	} else {
		r.object = problem.ObjectOf("ConfigMap", &found.Meta)
		r.Kept = Kept{ConfigMap: name.String(), Values: map[string]string{}}
		data := r.withDraft(found)
		for _, key := range slices.Sorted(maps.Keys(data)) {
			r.take(key, strings.TrimSpace(data[key]))
		}
		if verify != nil {
			r.verify(verify)
		}
	}
	r.Config = r.overlay(r.Kept)
	r.compare()
	r.advise()
	r.checkSnippets()
}

// withDraft adds the restrictions of a manifest that has a mistake to those of its last good version.
func (r *reading) withDraft(found *snapshot.ConfigMap) map[string]string {
	draft, has := found.Draft.(*snapshot.ConfigMap)
	if !has {
		return found.Data
	}
	data := maps.Collect(maps.All(found.Data))
	for name, value := range draft.Data {
		if (r.keys[name].guard != open || isGlobalSnippet(name)) && strings.TrimSpace(value) != "" {
			data[name] = value
		}
	}
	return data
}

// without goes on with the last good values. placeholder is nil if the source has no such ConfigMap.
func (r *reading) without(name snapshot.Key, placeholder *snapshot.ConfigMap) {
	r.Kept = r.last
	unreadable := ""
	isFault := func(f snapshot.Fault) bool { return f.Kind == "ConfigMap" && f.Key == name && !f.Warning }
	if at := slices.IndexFunc(r.snapshot.Faults, isFault); at >= 0 {
		unreadable = r.snapshot.Faults[at].Origin + ": " + r.snapshot.Faults[at].Message
	} else if placeholder != nil {
		unreadable = placeholder.Unreadable
	}
	known := r.last.ConfigMap != ""
	switch {
	case unreadable != "" && known:
		r.fail("", "it cannot be read: %s; until then its last values apply", unreadable)
	case unreadable != "":
		r.Unknown = unreadable
		r.UnknownConfigMap = name.String()
		r.fail("", "it cannot be read: %s; until then none of its keys applies", unreadable)
	case known:
		r.fail("", "it no longer exists, and its last values apply; to drop them, create it without data or remove %s", r.namedBy)
	case r.last.servedWithout:
		r.Problems = append(r.Problems, problem.New(r.object, "", problem.InvalidConfigMap, "it does not exist; this host has always served "+
			"without it and continues, but a new host would serve nothing; create it, or remove "+r.namedBy).AsWarning())
	default:
		advice := "create it, or move its settings into headgate.yaml and remove " + r.namedBy
		r.Unknown = "it does not exist; " + advice
		r.UnknownConfigMap = name.String()
		r.fail("", "it does not exist, and a host that has never read it applies nothing; %s", advice)
	}
}

// take checks one entry, and keeps it or its substitute.
func (r *reading) take(name, value string) {
	key, known := r.keys[name]
	switch {
	case !known:
		r.warn(name, problem.UnusedSetting, "%s has no effect because ingress-nginx has no such key%s", problem.Quote(name), r.nearest(name))
		return
	case value == "" && !key.mayBeEmpty:
		return
	case len(key.Settings) == 0:
		r.warn(name, problem.UnusedSetting, "%s has no effect because %s%s", name, key.Note, directivesOf(name, value))
		return
	}
	var err error
	if name == addHeaders || name == proxySetHeaders {
		value, err = headersOf(r.snapshot, value)
	}
	if err == nil {
		err = key.check(value)
	}
	if last, found := r.last.Values[name]; err == nil && found && closesEverything(name, last, r.last.Values) == nil {
		err = closesEverything(name, value, r.Kept.Values)
	}
	if err != nil {
		r.substitute(key, value, err, key.check)
		return
	}
	r.Kept.Values[name] = value
}

// substitute replaces a wrong value by the last good one. A restriction that has none restricts as much as can be read of it.
func (r *reading) substitute(key Key, value string, err error, check func(string) error) {
	delete(r.Kept.Values, key.Name)
	meanwhile := "the default applies"
	switch last, found := r.last.Values[key.Name]; {
	case r.file.Chosen(key.Settings[0]):
		meanwhile = "nothing changes, because " + key.Settings[0] + " in headgate.yaml wins anyway"
	case found && !slices.Contains(r.last.Broken, key.Name) && check(last) == nil:
		r.Kept.Values[key.Name] = last
		meanwhile = "its last good value applies"
	case isGlobalSnippet(key.Name) && key.check(value) == nil:
		meanwhile = "each Ingress keeps its last good version, or answers 503"
	case key.guard == authentication:
		r.Kept.Broken = append(r.Kept.Broken, key.Name)
		meanwhile = "the paths that need global authentication answer 503"
	case key.guard != open:
		r.Kept.Broken = append(r.Kept.Broken, key.Name)
		meanwhile = "only its valid entries apply"
		r.Kept.Values[key.Name] = key.salvage(value, check)
	}
	r.fail(key.Name, "%s: %v; until then %s", key.Name, err, meanwhile)
}

// verify replaces the values that only the proxy can find fault with, such as an unknown cipher.
func (r *reading) verify(verify Verify) {
	if verify(r.overlay(r.Kept)) == nil || verify(r.file) != nil {
		return
	}
	asked := r.Kept.Values
	r.Kept.Values = map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(asked)) {
		check := func(value string) error {
			values := maps.Clone(r.Kept.Values)
			values[name] = value
			return verify(r.overlay(Kept{Values: values}))
		}
		if err := check(asked[name]); err != nil {
			r.substitute(r.keys[name], asked[name], fmt.Errorf("the proxy does not accept it: %w", err), check)
		} else {
			r.Kept.Values[name] = asked[name]
		}
	}
	for name, value := range asked {
		if _, kept := r.Kept.Values[name]; !kept && isGlobalSnippet(name) {
			r.Kept.Values[name] = value // without it, its restrictions would be lifted
		}
	}
}

func isGlobalSnippet(key string) bool {
	return key == "http-snippet" || key == "server-snippet" || key == "location-snippet"
}

// overlay sets what the file leaves open.
func (r *reading) overlay(k Kept) config.Config {
	c, values := r.file, withImplied(k.Values, r.file)
	for _, name := range slices.Sorted(maps.Keys(values)) {
		_ = r.keys[name].set(&c, values, r.file.Chosen) // they were checked
	}
	for _, name := range k.Broken {
		if key := r.keys[name]; key.guard == authentication && !r.file.Chosen(key.Settings[0]) {
			c.GlobalAuth.Closed = c.GlobalAuth.Closed || c.GlobalAuth.URL != "" || name == globalAuthURL
		}
	}
	return c
}

func (r *Result) fail(key, format string, args ...any) {
	p := problem.New(r.object, "", problem.InvalidConfigMap, fmt.Sprintf(format, args...)).WithEffect(problem.LeftOut)
	if key != "" {
		p.Field = "data[" + key + "]"
	}
	r.Problems = append(r.Problems, p)
}

func (r *Result) warn(key string, reason problem.Reason, format string, args ...any) {
	r.Problems = append(r.Problems, problem.Problem{
		Object: r.object, Field: "data[" + key + "]", Reason: reason, Message: fmt.Sprintf(format, args...), Warning: true,
	})
}
