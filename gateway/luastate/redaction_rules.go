package luastate

import (
	"maps"
	"reflect"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
)

// This file lists the fields of the pushed JSON objects that may be shown to users. Field names, numbers and booleans are always shown.
// Any string without a rule here is redacted, so a new field or filter is safe by default.
//
// objectRule("a b", rules) shows the fields a and b as they are, and applies the given rules to other fields. For example, the rule for
// "cert" below shows the "chain" of a certificate, and replaces its "key" by a hash. The names are the keys of the JSON that Lua reads,
// and a "pointer" is the name under which an object is pushed.

// ruleForKey returns the redaction rule for the object with the given key, such as "host/shop.example".
func ruleForKey(pointer string) redactionRule {
	// A value that several routes share gets its rule from its Go type, of which the registry holds a zero value.
	if shared := sharedTypeAt(pointer); shared != nil {
		return ruleForType(reflect.TypeOf(shared.Prototype))
	}
	kind, _, _ := strings.Cut(pointer, "/")
	// A page holds some of the rules of a large host, and has the same format as a host. The other "setting/" objects have different
	// formats, so their rules are listed under their full key prefix.
	if IsPage(pointer) {
		kind = "host"
	} else if kind == "setting" {
		for _, prefix := range []string{
			allowListPointer, AuthoritiesPointer, ListenerKeyPrefix, PortKeyPrefix, PortIndexPointer, settingsPointer,
		} {
			if strings.HasPrefix(pointer, prefix) {
				kind = prefix
			}
		}
	}
	if rule, found := rulesByKind[kind]; found {
		return rule
	}
	return hideStrings
}

var rulesByKind = redactionRules{ //nolint:gochecknoglobals // never changed, and needed for every body
	"host": objectRule("name", redactionRules{
		// "elder" has the paths that a regex may outrank, and "rest" is the fallback route.
		"regex": showStrings, "elder": objectRule("under", nil), "pages": redactPageHashes, "routes": routeRule(), "rest": routeRule(),
		"rules": matchRule("regex", nil),
	}),
	"upstream": objectRule("algorithm peers draining down pods", redactionRules{
		"hash": redactBalancingHashInput, "cookie": objectRule("name path domain sameSite mark port", redactionRules{"key": hashLongSecret}),
		"clusters": objectRule("first", redactionRules{"shares": objectRule("name peers", nil), "testClients": objectRule("ipv6", nil)}),
	}),
	"cert": objectRule("chain", redactionRules{"key": hashLongSecret}),
	"sni":  objectRule("certificate", nil),

	allowListPointer:   objectRule("ipv6", nil),
	AuthoritiesPointer: objectRule("pem", nil),
	ListenerKeyPrefix:  objectRule("authorities waiting", redactionRules{"certificates": objectRule("certificate algorithm names", nil)}),
	PortKeyPrefix:      objectRule("", redactionRules{"listeners": showMapValues, "kept": showMapValues}),
	PortIndexPointer:   objectRule("addresses ports", nil),
	settingsPointer: objectRule("noTLSRedirect defaultCertificate userAgents referers unlogged hiddenHeaders loginHosts",
		redactionRules{"admitted": objectRule("ipv6", nil), "setHeaders": redactHeaderLines}),
}

// matchRule returns the rule for an object that has a request match (path, method, headers and query) and the given extra fields.
func matchRule(plainFields string, others redactionRules) redactionRule {
	// Each condition is [name, type, value], so the name is at index 0, and the values start at index 2.
	rules := redactionRules{"headers": nameValueRule(0, 2), "query": nameValueRule(0, 2)}
	maps.Copy(rules, others)
	return objectRule("type path method "+plainFields, rules)
}

// routeRule returns the rule for a route. A route with an IP allow-list or with filters ("steps") nests its fields in "guarded" or
// "stepped". "closings" lists the requests that the route must reject.
func routeRule() redactionRule {
	const plainFields = "backends clients origin policy profile pool cookiePath peerHost traceName source"
	wrappedRoute := objectRule(plainFields, redactionRules{"rewrite": redactRewrite, "steps": objectRule("", filterRedactionRules())})
	closings := matchRule("host source", redactionRules{"except": matchRule("", nil)})
	return objectRule(plainFields, redactionRules{
		"rewrite": redactRewrite, "guarded": wrappedRoute, "stepped": wrappedRoute, "closings": closings,
	})
}

// filterRedactionRules returns a rule for each registered kind of filter.
func filterRedactionRules() redactionRules {
	byName := redactionRules{}
	for _, kind := range all.Kinds() {
		byName[kind.Name()] = ruleForType(reflect.TypeOf(kind.Prototype))
	}
	return byName
}

// ruleForType derives the rule for a filter's settings from the "show" tags of its struct fields.
func ruleForType(t reflect.Type) redactionRule {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct {
		return hideStrings
	}
	// The rows of "headers" are [name, value], and the rows of "edits" are [operation, name, value].
	// nameValueRule takes the index of the name and the index of the value.
	byTag := redactionRules{
		"plain": showStrings, "url": redactURLs, "value": redactHeaderValues, "headers": nameValueRule(0, 1), "edits": nameValueRule(1, 2),
		"hash": hashLongSecret, "nothing": hideWholeValue,
	}
	byName := redactionRules{}
	for _, f := range filter.Fields(t) {
		// A field without a known tag gets the rule for its own type.
		rule := byTag[f.Show]
		if rule == nil {
			rule = ruleForType(f.Type)
		}
		byName[f.Name] = rule
	}
	return objectRule("", byName)
}
