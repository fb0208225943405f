package manifests

import (
	"slices"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/internal/spelling"
)

// foreignKind finds the policy of another product that a manifest is meant to be, also with a typing error in its kind or group.
func foreignKind(apiVersion, name string) (snapshot.Kind, bool) {
	if k, found := snapshot.ForeignFilterKind(apiVersion, name); found {
		return k, true
	}
	if k, found := snapshot.ForeignKind(apiVersion, name); found {
		return k, true
	}
	const longest = 40
	group, _, _ := strings.Cut(apiVersion, "/")
	for _, k := range snapshot.Kinds() {
		if k.Foreign() && max(len(name), len(group)) <= longest && spelling.Distance(group, k.Group) <= 2 && spelling.Distance(name, k.BareName()) <= 1 {
			return k, true
		}
	}
	return snapshot.Kind{}, false
}

// guessForeign reads a policy of another product whose header or syntax has a mistake. It returns nil for any other document.
func guessForeign(d document, written map[string]any) (_ snapshot.Object, kind string) {
	k, found := foreignKind(asText(written["apiVersion"]), asText(written["kind"]))
	if !found {
		return nil, ""
	}
	o, _ := readObject(k, d.json)
	return o, k.Name
}

// withTargetsOf returns a policy that closes what either version does. base may be nil.
func withTargetsOf(base, newest snapshot.Object) snapshot.Object {
	both := *newest.(*snapshot.ForeignPolicy)
	if last, has := base.(*snapshot.ForeignPolicy); has {
		both.Targets = slices.Concat(last.Targets, both.Targets)
		both.Restricts = both.Restricts || last.Restricts
		both.Ignored = both.Ignored && last.Ignored
	}
	return &both
}
