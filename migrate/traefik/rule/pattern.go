package rule

import (
	"errors"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
)

// To find the hostnames and paths in a regular expression, this file expands the expression into outlines, one for each alternative.
// An outline keeps the literal text, and replaces everything else with these control characters.
// For example, `^/(api|web)/.*` has the outlines markBegin+"/api/"+markDotStar and markBegin+"/web/"+markDotStar.
const (
	markBegin      = "\x01" // ^
	markEnd        = "\x02" // $
	markDotStar    = "\x03" // .*
	markDotPlus    = "\x04" // .+
	markOther      = "\x05" // a large character class, or any other repetition
	markDot        = "\x06" // an unescaped dot, which is usually meant literally
	markIgnoreCase = "\x07" // precedes case-insensitive text

	wildcardMarks = markDotStar + markDotPlus + markOther
	allMarks      = markBegin + markEnd + wildcardMarks + markDot + markIgnoreCase
)

var (
	errPattern = errors.New("the regular expression is invalid")
	// templateVariable matches {name} or {name:pattern} in a Traefik 2 rule. The pattern may contain one level of braces, as in [0-9]{3}.
	templateVariable = regexp.MustCompile(`\{[A-Za-z_]\w*(?::((?:[^{}]|\{[^{}]*\})*))?\}`)
	// hostName matches a lower-case DNS name or wildcard, such as shop.example.com or *.example.com.
	hostName = regexp.MustCompile(`^(\*\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$`)
	// ipOrPort matches an IPv4 address, or any text with a colon: an IPv6 address or a name with a port.
	ipOrPort = regexp.MustCompile(`^[0-9.]+$|:`)
	// bracketed matches an escape, a character class or an innermost group. A "|" inside them is not a top-level alternation.
	bracketed = regexp.MustCompile(`\\.|\[(\\.|[^\]\\])*\]|\([^()\[\\]*\)`)
)

// templateToRegex converts a Traefik 2 template, such as /users/{id:[0-9]+}. A variable without a pattern gets defaultPattern.
func templateToRegex(text, defaultPattern string) (pattern string) {
	for {
		indexes := templateVariable.FindStringSubmatchIndex(text)
		if indexes == nil {
			return pattern + regexp.QuoteMeta(text)
		}
		inner := defaultPattern
		variableStart, variableEnd := indexes[0], indexes[1]
		patternStart, patternEnd := indexes[2], indexes[3] // capture group 1; -1 if the variable has no pattern
		if patternStart >= 0 {
			inner = text[patternStart:patternEnd]
		}
		before, after := text[:variableStart], text[variableEnd:]
		pattern += regexp.QuoteMeta(before) + "(?:" + inner + ")"
		text = after
	}
}

// toFullMatch converts a pattern that may match anywhere into one for the whole text. For example, `^/api` becomes `/api.*`.
func toFullMatch(pattern string) string {
	// Mask everything in brackets, so that only the operators at the top level remain.
	topLevel := pattern
	for bracketed.MatchString(topLevel) {
		topLevel = bracketed.ReplaceAllString(topLevel, "x")
	}
	if strings.Contains(topLevel, "|") {
		return ".*(?:" + pattern + ").*"
	}
	pattern, anchored := strings.CutPrefix(pattern, "^")
	if !anchored && !strings.HasPrefix(pattern, ".*") {
		pattern = ".*" + pattern
	}
	if strings.HasSuffix(topLevel, "$") {
		return strings.TrimSuffix(pattern, "$")
	}
	if strings.HasSuffix(topLevel, ".*") {
		return pattern
	}
	return pattern + ".*"
}

// outlines expands a regular expression into its outlines. It returns nil if there are more than maxAlternatives.
func outlines(re *regexp.Regexp) []string {
	tree, _ := syntax.Parse(re.String(), syntax.Perl) // The expression has already been compiled, so it is valid.
	return outlinesOfNode(tree)
}

func outlinesOfNode(re *syntax.Regexp) (all []string) {
	switch re.Op {
	case syntax.OpEmptyMatch:
		return []string{""}
	case syntax.OpBeginText:
		return []string{markBegin}
	case syntax.OpEndText:
		return []string{markEnd}
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		return []string{markDot}
	case syntax.OpLiteral:
		if re.Flags&syntax.FoldCase != 0 {
			return []string{markIgnoreCase + strings.ToLower(string(re.Rune))}
		}
		return []string{string(re.Rune)}
	case syntax.OpCharClass: // The parser turns a|b into the class [ab], so expand classes of up to four characters.
		for span := range slices.Chunk(re.Rune, 2) { // Rune holds pairs of a first and a last character.
			for r := span[0]; r <= span[1]; r++ {
				all = append(all, string(r))
				if len(all) > 4 {
					return []string{markOther}
				}
			}
		}
		return all
	case syntax.OpStar, syntax.OpPlus:
		if op := re.Sub[0].Op; op == syntax.OpAnyChar || op == syntax.OpAnyCharNotNL {
			if re.Op == syntax.OpStar {
				return []string{markDotStar}
			}
			return []string{markDotPlus}
		}
	case syntax.OpCapture, syntax.OpAlternate, syntax.OpQuest, syntax.OpConcat:
		return combineOutlines(re)
	default:
	}
	return []string{markOther}
}

// combineOutlines returns the outlines of a node with children: their cross product for a concatenation, and otherwise their union.
func combineOutlines(re *syntax.Regexp) (all []string) {
	if re.Op == syntax.OpQuest || re.Op == syntax.OpConcat {
		all = []string{""} // the empty alternative of x?, or the start of a concatenation
	}
	for _, sub := range re.Sub {
		parts := outlinesOfNode(sub)
		if re.Op == syntax.OpConcat {
			heads := all
			all = nil
			for _, head := range heads {
				for _, part := range parts {
					all = append(all, head+part)
				}
			}
		} else {
			all = append(all, parts...)
		}
		if parts == nil || len(all) > maxAlternatives {
			return nil
		}
	}
	return all
}

// parseHost converts the argument of a Host matcher. A Host value has a hostname for Gateway API and, where that is only an
// approximation, a regular expression for the names that Traefik accepts. The empty Match takes all requests.
func parseHost(name string) []Match {
	name = strings.TrimSuffix(strings.ToLower(name), ".")
	switch {
	case name == "*":
		return []Match{{}}
	// A Gateway API hostname cannot be an IP address or have a port, so match the Host header instead.
	case ipOrPort.MatchString(name):
		pattern := regexp.QuoteMeta(name) + `(:\d+)?`
		host := Host{traefikPattern: regexp.MustCompile("^" + pattern + "$")}
		return []Match{{Host: host, Headers: []Condition{{Name: "Host", Value: pattern, Regex: true}}}}
	case strings.HasPrefix(name, "*."): // In Traefik, the wildcard stands for exactly one label.
		suffix := strings.TrimPrefix(name, "*")
		oneLabel := regexp.MustCompile(`^[^.]+` + regexp.QuoteMeta(suffix) + "$")
		return []Match{{Host: Host{Name: name, traefikPattern: oneLabel}}}
	}
	return []Match{{Host: Host{Name: name}}}
}

// parseHostRegexp converts a pattern into hostnames and wildcards. If that is impossible, it returns one match marked as complexHost.
func parseHostRegexp(pattern string) (all []Match, _ error) {
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, errPattern
	}
	var names []string
	simplifyMarks := strings.NewReplacer(markDot, ".", markIgnoreCase, "", markEnd, "")
	for _, outline := range outlines(re) {
		outline = simplifyMarks.Replace(strings.ToLower(outline))
		text, anchored := strings.CutPrefix(outline, markBegin)
		switch rest := strings.TrimLeft(text, wildcardMarks); {
		case rest == "": // .* matches all hosts.
			names = append(names, "")
		case rest[0] == '.': // such as .+\.example\.com
			names = append(names, "*"+rest)
		case anchored && rest == text: // such as ^example\.com
			names = append(names, rest)
		default: // Any text may precede the name, as in .*example\.com.
			names = append(names, rest, "*."+rest)
		}
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if name != "" && !hostName.MatchString(name) { // One alternative that is no hostname makes the whole pattern complex.
			all = nil
			break
		}
		all = append(all, Match{Host: Host{Name: name, traefikPattern: re}})
	}
	if all == nil {
		return []Match{{Host: Host{traefikPattern: re}, complexHost: true}}, nil
	}
	return all, nil
}

// parsePathRegexp converts a pattern into up to eight exact paths and prefixes if it can, because Gateway API can rewrite only those.
// Otherwise it returns a single match with the regular expression.
func parsePathRegexp(pattern string) (all []Match, _ error) {
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, errPattern
	}
	alternatives := outlines(re)
	commonPrefix := "" // the literal text with which all alternatives start
	for i, text := range alternatives {
		text, anchored := strings.CutPrefix(text, markBegin)
		// Split the outline at its first mark. The appended mark ensures that there is one.
		literal := text[:strings.IndexAny(text+markEnd, allMarks)]
		rest := text[len(literal):]
		if !anchored {
			literal = ""
		}
		if i == 0 {
			commonPrefix = literal
		}
		for !strings.HasPrefix(literal, commonPrefix) {
			commonPrefix = commonPrefix[:len(commonPrefix)-1]
		}
		isOnlyDotStar := strings.Trim(text, markDotStar+markEnd) == "" && strings.Contains(text, markDotStar)
		switch {
		case literal == "" && isOnlyDotStar: // such as .* or ^.*$, which match all paths
			all = append(all, Match{})
		case !strings.HasPrefix(literal, "/"): // This alternative needs a regular expression.
		case rest == markEnd: // such as ^/api$
			all = append(all, Match{Path: NewPath(Exact, literal)})
		case strings.TrimSuffix(rest, markEnd) == markDotStar || rest == "": // such as ^/api or ^/api.*
			all = append(all, Match{Path: NewPath(StringPrefix, literal)})
		}
	}
	const maxPlainPaths = 8
	allConverted := len(all) == len(alternatives) && len(all) > 0
	if allConverted && len(all) <= maxPlainPaths {
		return all, nil
	}
	matcher := pathMatcher{kind: Pattern, text: toFullMatch(pattern), literalPrefix: commonPrefix, re: re}
	return []Match{{Path: Path{required: []pathMatcher{matcher}}}}, nil
}

// ExtractLiterals returns the literal hosts and paths in the pattern of a rewrite or redirect middleware. For example,
// `^https://old\.example/docs/(.*)` gives "old.example" and "/docs/".
// anyHost is false if the pattern tests only part of the hostname. ok is false if a path is more than a literal with an optional
// wildcard at its end.
func ExtractLiterals(re *regexp.Regexp) (hosts, paths []string, anyHost, ok bool) {
	alternatives := outlines(re)
	anyHost = true
	for _, text := range alternatives {
		text = strings.NewReplacer(markBegin, "", markEnd, "", markDot, ".").Replace(text)
		if _, rest, isURL := strings.Cut(text, "://"); isURL {
			text = rest
		}
		pathStart := strings.IndexByte(text+"/", '/') // the end of the text if it has no path
		host := strings.TrimRight(text[:pathStart], wildcardMarks)
		path := strings.TrimRight(text[pathStart:], markDotStar+markDotPlus)
		// A name that is followed by a wildcard counts as complete only if it has a dot: example\.com.* does, and www.* does not.
		name, _, _ := strings.Cut(host, ":")
		followedByWildcard := host != text[:pathStart]
		isComplete := !followedByWildcard || strings.Contains(name, ".")
		if isComplete && hostName.MatchString(name) {
			hosts = append(hosts, name)
		} else if host != "" {
			anyHost = false
		}
		if strings.ContainsAny(path, allMarks+"?") { // The path has a wildcard in its middle, or the pattern tests the query.
			return nil, nil, false, false
		}
		paths = append(paths, path)
	}
	return hosts, paths, anyHost, alternatives != nil
}
