package gitops

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/fluxcd/pkg/envsubst"

	"headgate/internal/lazyregexp"
	"headgate/migrate/report"
)

// Manifests in a GitOps repository often contain variables that Flux or envsubst fills in at deployment. The migration needs valid
// values to convert them. So a variable with an unknown value is replaced by a placeholder when a file is read, and restored in the
// output. For example, ${LB_IP} becomes an address such as 198.18.100.101, and later ${LB_IP} again.

var (
	// Expressions are evaluated one by one, because one with an unknown variable must survive into the output.
	// The groups are the name, the operator of a default, the default, and any other operation, such as "/./-". "$$" is an escape.
	variablePattern = lazyregexp.New(`\$\$|\$\{#?(\w+)(?:(:?[=-])((?:[^{}]|\{[^{}]*\})*)|([:/#%^,](?:[^{}\n]|\{\w*\})*))?\}`)

	// needsQuoting matches what cannot be put back in place of a placeholder, within both JSON strings and unquoted YAML.
	needsQuoting = lazyregexp.New(`["'\\\t\n]|: | #`)
	// oldGatewayName matches the usual names of the workloads, releases and ConfigMaps that configure the old gateway.
	oldGatewayName = lazyregexp.New(`(?i)traefik|nginx|kong|contour|envoy`)

	// These patterns guess the type of a variable from its name.
	addressName = lazyregexp.New(`(?i)(^|_)(IPS?|IPV4|VIP|ADDR|ADDRESS)(_|$)`)
	networkName = lazyregexp.New(`(?i)CIDR|SUBNET|(^|_)(NETWORK|RANGE)S?(_|$)`)
	emailName   = lazyregexp.New(`(?i)MAIL(_ADDRESS)?$`)
	portName    = lazyregexp.New(`(?i)(^|_)PORT$`)
)

// placeholderFor returns a placeholder for a variable without a value, so that the manifests can be validated. The placeholder occurs in
// no input file, and has the type that the name suggests, such as an IP address for LB_IP. It returns "" if the text is probably not a
// variable, such as the regex group ${1}.
func (f *Files) placeholderFor(name string) string {
	if !f.isVariable(name) {
		return ""
	}
	for f.placeholders[name] == "" {
		candidate := formatPlaceholder(name, f.nextPlaceholder)
		f.nextPlaceholder++
		// The output turns every occurrence of a placeholder back into its variable. So skip a placeholder that an input file happens to contain,
		// and try the next number. Only addresses and ports need that check, because nobody writes a name such as xvar0001x.
		containsText := func(file string) bool { return bytes.Contains(f.content[file], []byte(candidate)) }
		if strings.HasPrefix(candidate, "xvar") || !slices.ContainsFunc(f.addedFiles, containsText) {
			f.placeholders[name] = candidate
		}
	}
	return f.placeholders[name]
}

// Flux substitutes every variable. Without Flux, ${name} may belong to a shell or to nginx.
func (f *Files) isVariable(name string) bool {
	if isRegexGroup := '0' <= name[0] && name[0] <= '9'; isRegexGroup {
		return false
	}
	return f.usesFlux || name == strings.ToUpper(name) && (!f.KeepVariables || f.hasFluxReleases)
}

// Placeholders have a fixed width, so that none is a prefix of another. The addresses come from the benchmarking range of RFC 2544.
func formatPlaceholder(name string, n int) string {
	// Spread n over two octets of three digits each.
	thirdOctet, fourthOctet := 100+n/100, 100+n%100
	switch {
	case emailName.MatchString(name):
		return fmt.Sprintf("xvar%04dx@example.com", n)
	case networkName.MatchString(name):
		return fmt.Sprintf("198.19.%d.%d/32", thirdOctet, fourthOctet)
	case addressName.MatchString(name):
		return fmt.Sprintf("198.18.%d.%d", thirdOctet, fourthOctet)
	case portName.MatchString(name):
		return fmt.Sprint(57000 + n)
	}
	return fmt.Sprintf("xvar%04dx", n)
}

// substitution fills in the variables of one deployment.
type substitution struct {
	*Files
	deployment *deployment
	// overridable collects the variables that were filled in with an overridableValue.
	overridable map[string]bool
}

func (f *Files) substitutionFor(d *deployment) substitution {
	return substitution{f, d, map[string]bool{}}
}

// substitute fills in the variables of a file whose deployment is unknown.
func (f *Files) substitute(content []byte) []byte {
	return f.substitutionFor(&deployment{}).apply(content)
}

func (s substitution) apply(content []byte) []byte {
	return variablePattern.ReplaceAllFunc(content, func(match []byte) []byte {
		if string(match) == "$$" {
			if s.deployment.Substitutes || s.usesFlux && s.deployment.By == byHand {
				return match[1:]
			}
			return match
		}
		parts := variablePattern.FindSubmatch(match)
		name := string(parts[1])
		hasDefault := len(parts[2]) > 0
		defaultValue := parts[3]
		if len(parts[4]) > 0 || bytes.HasPrefix(match, []byte("${#")) {
			return []byte(s.evaluate(string(match), name))
		}
		value, state := s.valueOf(name)
		if state == knownValue {
			if value == "" {
				return s.apply(defaultValue)
			}
			return []byte(value)
		}
		// Call placeholderFor even if there is a default: an empty result means that the text is no variable, and must stay as it is.
		switch placeholder := s.placeholderFor(name); {
		case placeholder == "":
			return match
		case !hasDefault:
			return []byte(placeholder)
		case state == unset || s.AssumeDefaults:
			return s.apply(defaultValue)
		}
		return []byte(s.placeholderWithDefault(string(match), name, string(defaultValue)))
	})
}

// valueOf records an overridableValue, and returns it as a knownValue.
func (s substitution) valueOf(name string) (string, certainty) {
	value, state := s.lookUp(name, s.deployment)
	if state == overridableValue {
		s.overridable[name] = true
		state = knownValue
	}
	return value, state
}

// placeholderWithDefault returns a placeholder that the output turns back into the whole expression, such as ${CIDR:=10.0.0.0/8}.
func (f *Files) placeholderWithDefault(expression, name, defaultValue string) string {
	// nextPlaceholder must not advance, because its numbers are part of the IDs that users keep for --accept.
	const firstNumber = 5000
	inner := expression[len("${") : len(expression)-len("}")]
	if needsQuoting.MatchString(inner) {
		inner = name
	} else if f.placeholders[inner] == "" {
		typeName := name
		if _, err := netip.ParsePrefix(defaultValue); err == nil {
			typeName = "CIDR"
		} else if _, err := netip.ParseAddr(defaultValue); err == nil {
			typeName = "IP"
		}
		f.placeholders[inner] = formatPlaceholder(typeName, firstNumber+len(f.unappliedDefaults))
	}
	f.unappliedDefaults[inner] = name
	return f.placeholders[inner]
}

// evaluate computes an expression such as ${DOMAIN/./-}. If a value is unknown, the whole expression gets a placeholder.
func (s substitution) evaluate(expression, name string) string {
	allKnown := true
	result, err := envsubst.Eval(expression, func(name string) (string, bool) {
		value, state := s.valueOf(name)
		allKnown = allKnown && state == knownValue && s.Restorer().Replace(value) == value
		return value, true
	})
	switch {
	case err == nil && allKnown:
		return result
	case err != nil, !s.isVariable(name), strings.ContainsAny(expression, "\"\\\t"): // Placeholders are restored within JSON strings.
		return expression
	}
	inner := expression[len("${") : len(expression)-len("}")]
	// nextPlaceholder must not advance, because its numbers are part of the IDs that users keep for --accept.
	s.placeholders[inner] = fmt.Sprintf("xexp%08xx", crc32.ChecksumIEEE([]byte(inner)))
	return s.placeholders[inner]
}

func (f *Files) recordUsedPlaceholders(text string) {
	for name, placeholder := range f.placeholders {
		if strings.Contains(text, placeholder) {
			f.variablesInOutput[name] = true
		}
	}
}

// recordUncertainVariables skips the settings of applications, because they do not affect the conversion.
func (f *Files) recordUncertainVariables(d Document) {
	isLoadBalancer := d.Kind == "Service" && bytes.Contains(d.JSON, []byte(`"LoadBalancer"`))
	if !f.affectsRouting(d.Kind) && !isLoadBalancer && !oldGatewayName.MatchString(d.Key.String()) {
		return
	}
	for inner, name := range f.unappliedDefaults {
		if bytes.Contains(d.JSON, []byte(f.placeholders[inner])) {
			f.uncertain.withDefault = append(f.uncertain.withDefault, name)
		}
	}
	f.uncertain.overridable = append(f.uncertain.overridable, slices.Sorted(maps.Keys(d.overridable))...)
}

// Restorer returns a replacer that turns each placeholder back into its ${NAME}.
func (f *Files) Restorer() *strings.Replacer {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(f.placeholders)) {
		pairs = append(pairs, f.placeholders[name], "${"+name+"}")
	}
	return strings.NewReplacer(pairs...)
}

func (f *Files) reportVariablesAndRestore() *strings.Replacer {
	if len(f.variablesInOutput) > 0 {
		f.addFinding(report.Alike,
			"variables",
			"the output keeps %s for Flux or envsubst, and was checked with placeholder values; to set a variable, pass --var NAME=VALUE",
			strings.Join(slices.Sorted(maps.Keys(f.variablesInOutput)), ", "))
	}
	for _, uncertain := range []struct {
		names  []string
		format string
	}{
		{f.uncertain.withDefault, "something outside the input, such as a Secret, may set %s, so no default is applied; " +
			"give the real values with --var NAME=VALUE, or read the cluster"},
		{f.uncertain.overridable, "a Secret or ConfigMap outside the input may override the values of %s; " +
			"give the real values with --var NAME=VALUE, or read the cluster"},
	} {
		if slices.Sort(uncertain.names); len(uncertain.names) > 0 {
			f.addFinding(report.Different, "variables", uncertain.format, strings.Join(slices.Compact(uncertain.names), ", "))
		}
	}
	return f.Restorer()
}
