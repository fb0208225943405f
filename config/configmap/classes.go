package configmap

import (
	"fmt"
	"maps"
	"slices"

	"headgate/config"
	"headgate/gateway/problem"
)

// applyClasses applies the ingress-nginx ConfigMap of each Ingress class that has its own. It runs after the common ConfigMap has been
// applied. lastGood has the last good values by class name. A ConfigMap "key" maps to one or more "settings" of headgate.yaml.
// For example, the key block-cidrs maps to the setting block.cidrs. verify tests whether nginx would accept a configuration.
//
// An applier starts from r.fileConfig, which is headgate.yaml. Its results are Config (the effective configuration), Kept (the accepted
// values, saved for the next run), Applied (the keys in effect) and Problems.
func (r *applier) applyClasses(lastGood map[string]Kept, verify Verify) {
	var classes []*classApplier
	for i, class := range r.fileConfig.IngressClasses {
		if class.ConfigMap == "" || class.ConfigMap == r.fileConfig.Compat.IngressNginx.ConfigMap {
			continue
		}
		ofClass := &classApplier{name: class.Name, applier: applier{
			fileConfig: r.fileConfig, snapshot: r.snapshot, lastGood: lastGood[class.Name], keys: r.keys,
			namedBy: fmt.Sprintf("ingressClasses[%d].configMap", i), // the setting that names the ConfigMap, for messages
		}}
		ofClass.apply(class.ConfigMap, verify)
		ofClass.reportConflicts(r.Config)
		classes = append(classes, ofClass)
	}
	if classes == nil {
		return
	}
	// Merge the results of the classes into the common result.
	r.Config.OfClass = map[string]*config.Config{}
	r.Kept.Classes = map[string]Kept{}
	r.AppliedToClass = map[string][]string{}
	for _, ofClass := range classes {
		r.Config.OfClass[ofClass.name] = &ofClass.Config
		r.Kept.Classes[ofClass.name] = ofClass.Kept
		r.AppliedToClass[ofClass.name] = ofClass.Applied
		r.Problems = append(r.Problems, ofClass.Problems...)
		// These two fields are set if a ConfigMap is missing or unreadable, and has no last good values. Keep the first such case.
		if r.Unknown == "" {
			r.Unknown = ofClass.Unknown
			r.UnknownConfigMap = ofClass.UnknownConfigMap
		}
		// nginx has only global block lists, so merge the lists of all classes. Dropping a list would admit clients that should be blocked.
		block := &r.Config.Block
		block.CIDRs = union(block.CIDRs, ofClass.Config.Block.CIDRs)
		block.UserAgents = union(block.UserAgents, ofClass.Config.Block.UserAgents)
		block.Referers = union(block.Referers, ofClass.Config.Block.Referers)
	}
}

// classApplier applies the ConfigMap of one class.
type classApplier struct {
	applier
	name string
}

// reportConflicts warns about each setting that is global in nginx, but differs between the class and the common configuration.
// That includes a setting that only the common ConfigMap changes.
func (a *classApplier) reportConflicts(common config.Config) {
	reported := map[string]bool{}
	// Several keys can map to one setting. Visit the keys that the class's ConfigMap contains first, so that the warning names one of them.
	var present, absent []string
	for _, name := range slices.Sorted(maps.Keys(a.keys)) { // all keys that headgate knows
		if _, inConfigMap := a.Kept.Values[name]; inConfigMap {
			present = append(present, name)
		} else {
			absent = append(absent, name)
		}
	}
	for _, name := range slices.Concat(present, absent) {
		for _, setting := range a.keys[name].Settings {
			if config.PerClass(setting) || a.Config.Text(setting) == common.Text(setting) {
				continue
			}
			if setting == "modsecurity.block" && a.Config.ModSecurity.Block { // a class can turn blocking on for itself, but not off
				continue
			}
			// The class's value has no effect, unless it is a block list, which is merged with the others.
			if !isBlockList(setting) {
				a.Applied = slices.DeleteFunc(a.Applied, func(applied string) bool { return applied == name })
			}
			if !reported[setting] {
				reported[setting] = true
				a.reportConflict(name, setting, common)
			}
		}
	}
}

func (a *classApplier) reportConflict(key, setting string, common config.Config) {
	if isBlockList(setting) {
		a.warn(key, problem.SharedSetting, "%s differs between class %s and the other classes, but nginx has that list only once; "+
			"every class refuses the entries of all lists; write the same list for all classes", key, a.name)
		return
	}
	values := "another value"
	if config.IsSafeToShow(setting) {
		values = fmt.Sprintf("%s instead of %s", problem.Quote(common.Text(setting)), problem.Quote(a.Config.Text(setting)))
	}
	a.warn(key, problem.SharedSetting, "%s cannot differ for class %s, because nginx has that setting only once; the class gets %s; "+
		"choose one value for all classes, and write it as %s in headgate.yaml", key, a.name, values, setting)
}

func isBlockList(setting string) bool {
	return slices.Contains([]string{"block.cidrs", "block.userAgents", "block.referers"}, setting)
}

// union returns list plus the entries of more that it lacks. It does not modify list's backing array.
func union[T comparable](list, more []T) []T {
	has := make(map[T]bool, len(list))
	for _, entry := range list {
		has[entry] = true
	}
	list = slices.Clip(list)
	for _, entry := range more {
		if !has[entry] {
			list = append(list, entry)
		}
	}
	return list
}
