package luastate

import (
	"maps"
	"reflect"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
)

// This file decides which strings may be shown to users, in the JSON objects that the daemon pushes to nginx. Field names, numbers and
// booleans are always shown. Any string without a rule here is redacted, so a new field or filter is safe by default.

// ruleForKey returns the redaction rule for the object with the given key, such as "host/shop.example". A rule is a function that writes
// the safe form of a JSON value.
func ruleForKey(key string) redactionRule {
	// A value that several routes share gets its rule from its Go type. Prototype is an empty value of that type.
	if shared := sharedTypeAt(key); shared != nil {
		return ruleForType(reflect.TypeOf(shared.Prototype))
	}
	kind, _, _ := strings.Cut(key, "/")
	// The kind is normally the first segment of the key, such as "host". But objects of many formats have keys below "setting/":
	//   - A page holds a part of a large Gateway API host, in the format of a host. It is redacted like one.
	//   - For the others, a longer prefix serves as the kind, such as "setting/port/".
	if IsPage(key) {
		kind = "host"
	} else if kind == "setting" {
		for _, prefix := range []string{
			allowListPointer, AuthoritiesPointer, ListenerKeyPrefix, PortKeyPrefix, PortIndexPointer, settingsPointer,
		} {
			if strings.HasPrefix(key, prefix) {
				kind = prefix
			}
		}
	}
	if rule, found := rulesByKind[kind]; found {
		return rule
	}
	return hideStrings
}

// rulesByKind has the rule for each kind of object. The first argument of objectRule names the fields that are shown as they are, and the
// second has the rules for other fields. For example, the rule for "cert" shows the "chain" of a certificate, and replaces its "key" by a
// hash.
var rulesByKind = redactionRules{ //nolint:gochecknoglobals // never changed, and needed for every body
	"host": objectRule("name", redactionRules{
		// "elder" has the prefix paths over which a regex may win, and its field "under" has the literal start of each regex. "rest" is the route
		// for requests that match no path. A Gateway API host has its matches in "rules", and the hashes of its pages in "pages".
		"regex": showStrings, "elder": objectRule("under", nil), "pages": redactPageHashes, "routes": routeRule(), "rest": routeRule(),
		"rules": matchRule("regex", nil),
	}),
	"upstream": objectRule("algorithm peers draining down pods", redactionRules{
		"hash": redactBalancingHashInput, "cookie": objectRule("name path domain sameSite mark port", redactionRules{"key": hashLongSecret}),
		"clusters": objectRule("first", redactionRules{"shares": objectRule("name peers", nil), "testClients": objectRule("ipv6", nil)}),
	}),
	"cert": objectRule("chain", redactionRules{"key": hashLongSecret}),
	"sni":  objectRule("certificate", nil),

	// These constants are prefixes of keys. For example, settingsPointer is "setting/global".
	allowListPointer:   objectRule("ipv6", nil),
	AuthoritiesPointer: objectRule("pem", nil),
	ListenerKeyPrefix:  objectRule("authorities waiting", redactionRules{"certificates": objectRule("certificate algorithm names", nil)}),
	PortKeyPrefix:      objectRule("", redactionRules{"listeners": showMapValues, "kept": showMapValues}),
	PortIndexPointer:   objectRule("addresses ports", nil),
	settingsPointer: objectRule("noTLSRedirect defaultCertificate userAgents referers unlogged hiddenHeaders loginHosts",
		redactionRules{"admitted": objectRule("ipv6", nil), "setHeaders": redactHeaderLines}),
}

// matchRule returns the redaction rule for a JSON object that matches requests by path, method, headers and query. plainFields and others
// describe the object's further fields, like the arguments of objectRule.
func matchRule(plainFields string, others redactionRules) redactionRule {
	// Each condition is [name, type, value], so the name is at index 0, and the values start at index 2.
	rules := redactionRules{"headers": nameValueRule(0, 2), "query": nameValueRule(0, 2)}
	maps.Copy(rules, others)
	return objectRule("type path method "+plainFields, rules)
}

// routeRule returns the redaction rule for a route.
func routeRule() redactionRule {
	const plainFields = "backends clients origin policy profile pool cookiePath peerHost traceName source"
	// A route with an IP allow-list has its settings in the nested object "guarded", and a route with filters in "stepped". "steps" holds the
	// filters.
	wrappedRoute := objectRule(plainFields, redactionRules{"rewrite": redactRewrite, "steps": objectRule("", filterRedactionRules())})
	// "closings" lists matches for the requests that the route must reject. Each of them can have exceptions.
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

// ruleForType derives the rule for a filter's settings from their Go type. A struct field selects its rule with a tag such as show:"plain".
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
