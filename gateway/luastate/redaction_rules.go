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
// the safe form of a JSON value. For example, hideStrings redacts every string in the value, and showStrings redacts none.
func ruleForKey(objectKey string) redactionRule {
	// A value that several routes share is pushed as an object of its own. Its rule follows from its Go type, the type of shared.Prototype.
	if shared := sharedTypeOfKey(objectKey); shared != nil {
		return ruleForType(reflect.TypeOf(shared.Prototype))
	}
	kind, _, _ := strings.Cut(objectKey, "/")
	// The kind is normally the first segment of the key, such as "host". But objects of many formats have keys below "setting/":
	//   - A page holds a part of a large Gateway API host, in the format of a host. It is redacted like one.
	//   - For the others, a longer prefix serves as the kind, such as "setting/port/".
	if IsPage(objectKey) {
		kind = "host"
	} else if kind == "setting" {
		for _, prefix := range []string{
			allowListKeyPrefix, ClientCAKeyPrefix, ListenerKeyPrefix, PortKeyPrefix, PortIndexKey, globalSettingsKey,
		} {
			if strings.HasPrefix(objectKey, prefix) {
				kind = prefix
			}
		}
	}
	if rule, found := rulesByKind[kind]; found {
		return rule
	}
	return hideStrings
}

// rulesByKind has the rule for each kind of object. The first argument of objectRule lists the JSON fields that are shown as they are,
// separated by spaces. The second has the rules for other fields. For example, the rule for "cert" shows the "chain" of a certificate, and
// replaces its "key" by a hash.
var rulesByKind = redactionRules{ //nolint:gochecknoglobals // never changed, and needed for every body
	"host": objectRule("name", redactionRules{
		"regex": showStrings,
		// The path prefixes that can lose a request to a regex, as "/api" does to "/api/v[12]". The start of the regex, "/api/v", is shown.
		fieldOutrankedPrefixes: objectRule(fieldRegexLiteralStarts, nil),

		"pages":  redactPageHashes, // the hashes of a large Gateway API host's pages
		"routes": ruleForRoute(),
		"rest":   ruleForRoute(),             // the route for requests that match no path
		"rules":  ruleForMatch("regex", nil), // the request matches of a Gateway API host, which are unrelated to redaction rules
	}),
	"upstream": objectRule("algorithm peers draining down pods", redactionRules{
		"hash":     redactBalancingHashInput,
		"cookie":   objectRule("name path domain sameSite mark port", redactionRules{"key": hashLongSecret}), // for sticky sessions
		"clusters": objectRule("first", redactionRules{"shares": objectRule("name peers", nil), "testClients": objectRule("ipv6", nil)}),
	}),
	"cert": objectRule("chain", redactionRules{"key": hashLongSecret}),
	"sni":  objectRule("certificate", nil),

	// The kinds below "setting/". An IP allow-list needs a rule only for "ipv6", because it stores IPv4 addresses as numbers.
	allowListKeyPrefix: objectRule("ipv6", nil),
	ClientCAKeyPrefix:  objectRule("pem", nil),
	ListenerKeyPrefix:  objectRule("authorities waiting", redactionRules{"certificates": objectRule("certificate algorithm names", nil)}),
	PortKeyPrefix:      objectRule("", redactionRules{"listeners": showMapValues, "kept": showMapValues}),
	PortIndexKey:       objectRule("addresses ports", nil),
	globalSettingsKey: objectRule("noTLSRedirect defaultCertificate userAgents referers unlogged hiddenHeaders loginHosts",
		redactionRules{"admitted": objectRule("ipv6", nil), "setHeaders": redactHeaderLines}), // "admitted" is the global IP allow-list
}

// ruleForMatch returns the redaction rule for a JSON object that matches requests by path, method, headers and query. plainFields and
// others describe the object's further fields, like the arguments of objectRule.
func ruleForMatch(plainFields string, others redactionRules) redactionRule {
	// A condition on a header or a query parameter is a list such as ["version", "=", "2"].
	const nameIndex, valueIndex = 0, 2
	conditionRule := nameValueRule(nameIndex, valueIndex)
	rules := redactionRules{"headers": conditionRule, "query": conditionRule}
	maps.Copy(rules, others)
	return objectRule("type path method "+plainFields, rules)
}

// ruleForRoute returns the redaction rule for a route.
func ruleForRoute() redactionRule {
	const plainFields = "backends clients origin policy profile pool cookiePath peerHost traceName source"
	// A route with an IP allow-list or with filters keeps its settings in a nested JSON object, the wrapper.
	wrappedRoute := objectRule(plainFields, redactionRules{"rewrite": redactRewrite, fieldFilters: objectRule("", filterRedactionRules())})
	// "closings" lists matches for the requests that the route must reject. Each of them can have exceptions.
	closings := ruleForMatch("host source", redactionRules{"except": ruleForMatch("", nil)})
	return objectRule(plainFields, redactionRules{
		"rewrite": redactRewrite, fieldAllowListWrapper: wrappedRoute, fieldFilterWrapper: wrappedRoute, "closings": closings,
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
	byTag := redactionRules{
		"plain":   showStrings,
		"url":     redactURLs,
		"value":   redactHeaderValues,
		"headers": nameValueRule(0, 1), // for rows such as ["X-Token", "abc"], with the name at index 0 and the value at 1
		"edits":   nameValueRule(1, 2), // for rows such as ["set", "X-Token", "abc"], with the name at index 1 and the value at 2
		"hash":    hashLongSecret,
		"nothing": hideWholeValue,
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
