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
// objectRule("a b", rules) shows the fields a and b as they are, and applies the given rules to other fields.

// ruleForPointer returns the redaction rule for the object with the given key, such as "host/shop.example".
func markOf(pointer string) mark {
	if shared := sharedAt(pointer); shared != nil {
		return markOfType(reflect.TypeOf(shared.Zero))
	}
	kind, _, _ := strings.Cut(pointer, "/")
	if IsPage(pointer) {
		kind = "host"
	} else if kind == "setting" {
		for _, prefix := range []string{clientsPointer, AuthoritiesPointer, ListenerPointer, PortPointer, PortsPointer, settingsPointer} {
			if strings.HasPrefix(pointer, prefix) {
				kind = prefix
			}
		}
	}
	if m, marked := bodyMarks[kind]; marked {
		return m
	}
	return unmarked
}

var bodyMarks = marks{ //nolint:gochecknoglobals // never changed, and needed for every body
	"host": object("name", marks{
		"regex": harmless, "elder": object("under", nil), "pages": pageNames, "routes": routeMark(), "rest": routeMark(),
		"rules": matchMark("regex", nil),
	}),
	"upstream": object("algorithm peers draining down pods", marks{
		"hash": hashParts, "cookie": object("name path domain sameSite mark port", marks{"key": randomKey}),
		"clusters": object("first", marks{"shares": object("name peers", nil), "testClients": object("ipv6", nil)}),
	}),
	"cert": object("chain", marks{"key": randomKey}),
	"sni":  object("certificate", nil),

	clientsPointer:     object("ipv6", nil),
	AuthoritiesPointer: object("pem", nil),
	ListenerPointer:    object("authorities waiting", marks{"certificates": object("certificate algorithm names", nil)}),
	PortPointer:        object("", marks{"listeners": harmlessValues, "kept": harmlessValues}),
	PortsPointer:       object("addresses ports", nil),
	settingsPointer: object("noTLSRedirect defaultCertificate userAgents referers unlogged hiddenHeaders loginHosts",
		marks{"admitted": object("ipv6", nil), "setHeaders": headerLines}),
}

// matchRule returns the rule for an object that has a request match (path, method, headers and query) and the given extra fields.
func matchMark(harmlessNames string, others marks) mark {
	both := marks{"headers": namedValues(0, 2), "query": namedValues(0, 2)}
	maps.Copy(both, others)
	return object("type path method "+harmlessNames, both)
}

func routeMark() mark {
	const service = "backends clients origin policy profile pool cookiePath peerHost traceName source"
	served := object(service, marks{"rewrite": rewriteParts, "steps": object("", filterMarks())})
	closings := matchMark("host source", marks{"except": matchMark("", nil)})
	return object(service, marks{"rewrite": rewriteParts, "guarded": served, "stepped": served, "closings": closings})
}

func filterMarks() marks {
	byName := marks{}
	for _, kind := range all.Kinds() {
		byName[kind.Name()] = markOfType(reflect.TypeOf(kind.Zero))
	}
	return byName
}

// ruleForType derives the rule for a filter's settings from the "show" tags of its struct fields.
func markOfType(t reflect.Type) mark {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct {
		return unmarked
	}
	byTag := marks{"plain": harmless, "url": urls, "value": values, "headers": namedValues(0, 1), "edits": namedValues(1, 2), "hash": randomKey, "nothing": whole}
	byName := marks{}
	for _, f := range filter.Fields(t) {
		if byName[f.Name] = byTag[f.Show]; byName[f.Name] == nil {
			byName[f.Name] = markOfType(f.Type)
		}
	}
	return object("", byName)
}
