package snippet

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/model"
	"headgate/internal/lazyregexp"
)

const maxVariablesInValue = 32

var (
	variableReference = lazyregexp.New(`\$([1-9]|\{\w+\}|\w*)`)
	singleVariable    = lazyregexp.New(`^\$[A-Za-z_]\w{0,127}$`)
	namedGroup        = lazyregexp.New(`\(\?P?[<'](\w+)[>']`)
	// extraBuiltIn matches the built-in variables that only snippets may read.
	extraBuiltIn = lazyregexp.New(`^([1-9]|(http|cookie|arg|sent_http|upstream_http|upstream_cookie)_\w{1,128}|` +
		`auth_cookie|binary_remote_addr|connection_upgrade|content_(length|type)|document_uri|hostname|https|location_path|msec|` +
		`pass_(server_)?port|proxy_(add_x_forwarded_for|protocol_addr|upstream_name)|realip_remote_addr|remote_port|request(_length|_time)?|` +
		`server_(addr|protocol)|ssl_(cipher|client_escaped_cert|protocol|server_name)|status|the_real_ip|time_(iso8601|local)|` +
		`upstream_(addr|status|cache_status|(connect|header|response)_time))$`)
	// overwritableBuiltIn matches the built-in variables that a snippet may overwrite, with set or with a table. Only the snippets see the
	// new value, except that setting $args really changes the query.
	overwritableBuiltIn = lazyregexp.New(
		`^((http|cookie|arg)_\w+|args|auth_cookie|connection_upgrade|escaped_request_uri|namespace|service_(name|port))$`)
	// controlVariables matches the variables that control ingress-nginx itself.
	controlVariables = lazyregexp.New(`^(proxy_(alternative_upstream_name|host)|limit_rate|(force_(no_)?)?ssl_redirect)$`)
)

// definitions holds the names that directives can refer to. They are collected from all snippets before the translation starts.
type definitions struct {
	directiveKinds    map[string]directiveKind
	declaredVariables map[string]bool
	locationNames     map[string]bool
	tables, zones     map[string]directive
	// tableErrors caches the result of translating a table, which happens when its variable is first used. A nil error means that the table is
	// valid.
	tableErrors map[string]error
}

func newDefinitions() definitions {
	return definitions{
		directiveKinds:    kindsByName(),
		declaredVariables: map[string]bool{},
		locationNames:     map[string]bool{},
		tables:            map[string]directive{},
		zones:             map[string]directive{},
		tableErrors:       map[string]error{},
	}
}

func variableName(written string) string { return strings.ToLower(strings.Trim(written, "${}")) }

func isBuiltIn(name string) bool {
	return extraBuiltIn.MatchString(name) || slices.Contains(model.TemplateVariables(), name)
}

// The first definition of a name wins. The administrator's http-snippet is collected first, so an Ingress cannot replace a table or zone
// that is defined there.
func (defs *definitions) collectDefinitions(list []directive) {
	addIfNew := func(into map[string]directive, name string, d directive) {
		if _, taken := into[name]; !taken {
			into[name] = d
		}
	}
	for _, d := range list {
		// A named group in a regular expression, such as (?<id>\d+), defines a variable.
		// d.Name is searched too, because a row of a map block starts with its expression, which is parsed as the directive's name.
		for _, group := range namedGroup.FindAllStringSubmatch(d.Name+strings.Join(d.Args, " "), -1) {
			defs.declaredVariables[variableName(group[1])] = true
		}
		if len(d.Args) == 0 {
			continue
		}
		switch d.Name {
		case "set", "set_escape_uri", "auth_request_set":
			defs.declaredVariables[variableName(d.Args[0])] = true
		case "map", "geo": // the last argument is the new variable, as in "map $host $tier"
			addIfNew(defs.tables, variableName(d.Args[len(d.Args)-1]), d)
		case "limit_req_zone", "limit_conn_zone":
			name, _, _ := strings.Cut(optionValue(d.Args, "zone"), ":") // zone=NAME:SIZE
			addIfNew(defs.zones, name, d)
		case "location":
			defs.locationNames[d.Args[0]] = true
		}
		defs.collectDefinitions(d.Block)
	}
}

func optionValue(args []string, name string) string {
	for _, arg := range args {
		if value, ok := strings.CutPrefix(arg, name+"="); ok {
			return value
		}
	}
	return ""
}

func (x *translation) settableName(written string) (string, error) {
	name := variableName(written)
	if !singleVariable.MatchString(written) {
		return "", errors.New("the first argument is not a variable; write $name")
	}
	_, isTable := x.tables[name]
	isReadOnlyBuiltIn := isBuiltIn(name) && !overwritableBuiltIn.MatchString(name)
	if isTable || isReadOnlyBuiltIn || controlVariables.MatchString(name) {
		return "", fmt.Errorf(
			"$%s belongs to the gateway; write another name, proxy_set_header for a header, or a canary Ingress for another Service", name)
	}
	return name, nil
}

func (x *translation) parseTemplate(text string) (model.Template, error) {
	if strings.Count(text, "$") > maxVariablesInValue {
		return "", fmt.Errorf("a value has too many variables; write at most %d", maxVariablesInValue)
	}
	var err error
	out := variableReference.ReplaceAllStringFunc(text, func(written string) string {
		name := variableName(written)
		err = cmp.Or(err, x.useVariable(written))
		return "${" + name + "}"
	})
	if err != nil {
		return "", err
	}
	return model.Template(out), nil
}

func (x *translation) useVariable(written string) error {
	name := variableName(written)
	if name == "" {
		return errors.New(`a "$" has no name behind it; remove it`)
	}
	// If a table has the name of a built-in variable, the table wins only if snippets may overwrite that variable.
	_, isTable := x.tables[name]
	shadowedByTable := isTable && overwritableBuiltIn.MatchString(name)
	if isBuiltIn(name) && !shadowedByTable {
		x.recordForgeableHeader(name)
		return nil
	}
	if isTable {
		return x.useTable(name)
	}
	if !x.declaredVariables[name] {
		return fmt.Errorf("%s is not a known variable; give it a value with set, or have the administrator define it in globalSnippets.http",
			model.QuoteVariable(written))
	}
	if !slices.Contains(x.program.Variables, name) {
		x.program.Variables = append(x.program.Variables, name)
	}
	return nil
}

func (x *translation) registerPattern(operator, text string) (string, error) {
	x.patternCount++
	if x.patternCount > maxPatterns || len(text) > model.MaxTemplateBytes {
		return "", fmt.Errorf("the regular expressions are too many or too long; write at most %d of %d bytes",
			maxPatterns, model.MaxTemplateBytes)
	}
	// A named group sets a variable, so it must not overwrite one such as $host.
	for _, group := range namedGroup.FindAllStringSubmatch(text, -1) {
		if _, err := x.settableName("$" + group[1]); err != nil {
			return "", err
		}
	}
	// The flag (?i) makes an expression ignore case, as "~*" asks for. An empty expression gets the flag only to make it non-empty. The Lua
	// code would take "" for no expression at all, whereas "(?i)" matches everything, as intended.
	if operator == "~*" || text == "" {
		text = "(?i)" + text
	}
	// "" stands for a global snippet.
	x.Patterns[text] = x.currentSource.name
	if x.currentSource.global {
		x.Patterns[text] = ""
	}
	return text, nil
}

var authHeader = lazyregexp.New(`\$\{upstream_http_(\w+)\}`)

func (b block) authRequestSet(d directive) error {
	name, err := b.settableName(d.Args[0])
	if err != nil {
		return err
	}
	value, err := b.parseTemplate(d.Args[1])
	if err != nil {
		return err
	}
	for _, header := range authHeader.FindAllStringSubmatch(string(value), -1) {
		b.AuthHeaders = append(b.AuthHeaders, header[1])
	}
	if b.program.AuthVariables == nil {
		b.program.AuthVariables = map[string]model.Template{}
	}
	b.program.AuthVariables[name] = value
	b.summarize("set $%s from the answer of auth-url", name)
	return nil
}
