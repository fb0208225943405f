package protection_test

import (
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
)

// reading models how one kind of web server normalizes a request path before it chooses a handler. The tests use these models to check
// that no backend could interpret an allowed request as a request for a protected path.
type reading struct {
	server    string
	normalize func(target string) string // returns "" if the server would run no handler
}

// nginxReading is the normalization by which the gateway itself routes.
var nginxReading = reading{"nginx", func(p string) string { return withoutDots(mergeSlashes(decode(p))) }}

// looseReadings ignore letter case or a trailing slash. The gateway guards against them only between some rules: see guardsLooseReading.
var looseReadings = []reading{
	{"Express, without letter case", strings.ToLower},
	{"Express, without the trailing slash", func(p string) string { return strings.TrimSuffix(p, "/") }},
}

// If a backend does not treat an encoded slash as a separator, its model leaves it as %2F.
func strictReadings() []reading {
	return []reading{
		nginxReading,
		// ServeMux redirects paths with dot segments or double slashes, and decodes the others segment by segment.
		{"Go's ServeMux", func(p string) string { return ifElse(p == withoutDots(mergeSlashes(p)), decodeSegments(p), "") }},
		// Express matches the raw path, and decodes only route parameters.
		{"Express", func(p string) string { return p }},
		// Tomcat removes path parameters such as ";a=b", and IIS treats a backslash as a slash.
		{"Tomcat", func(p string) string { return nginxReading.normalize(withoutParameters(p)) }},
		{"IIS", func(p string) string { return withoutDots(mergeSlashes(withoutBackslashes(decode(p)))) }},
		{"a server behind a proxy that decodes", func(p string) string { return nginxReading.normalize(decode(p)) }},
	}
}

// allNormalizations returns every path that any sequence of normalization steps can produce from target. The gateway is only required
// to serve a request if all these paths lead to the same rule.
func (s settings) allNormalizations(target string) []string {
	steps := []func(string) string{
		decode, decodeSegments, mergeSlashes, withoutDots, withoutParameters, withoutBackslashes,
		func(p string) string { return encodedDots.ReplaceAllString(p, ".") },
		// Resolve a final dot segment without leaving a trailing slash: /a/b/.. becomes /a.
		func(p string) string {
			return ifElse(strings.HasSuffix(p, "/..") || strings.HasSuffix(p, "/."), path.Clean(p), p)
		},
		func(p string) string { return truncatedSuffix.ReplaceAllString(p, "") },
		func(p string) string { return authority.ReplaceAllString(p, "/") },
		strings.ToLower,
		func(p string) string { return ifElse(p == "/", p, strings.TrimSuffix(p, "/")) },
	}
	if s.guardsLoosePaths {
		addTrailingSlash := func(p string) string { return ifElse(p == "", p, strings.TrimSuffix(p, "/")+"/") }
		steps = append(steps, addTrailingSlash)
	}
	paths := []string{target}
	for i := 0; i < len(paths); i++ {
		for _, normalize := range steps {
			if p := normalize(paths[i]); !slices.Contains(paths, p) {
				paths = append(paths, p)
			}
		}
	}
	return paths
}

var (
	slashes         = regexp.MustCompile(`//+`)
	parameters      = regexp.MustCompile(`;[^/]*`)
	encodedDots     = regexp.MustCompile(`(?i)%2e`)
	truncatedSuffix = regexp.MustCompile(`(?s)[;?\r\n].*`) // some servers cut the path off at these characters
	authority       = regexp.MustCompile(`^//+[^/]*/?`)    // some URL parsers read //a/b as the host a and the path /b
)

func withoutBackslashes(p string) string { return strings.ReplaceAll(p, `\`, "/") }
func mergeSlashes(p string) string       { return slashes.ReplaceAllString(p, "/") }
func withoutParameters(p string) string  { return parameters.ReplaceAllString(p, "") }

func decode(p string) string {
	decoded, _ := url.PathUnescape(p) // an invalid escape gives "", which means that no handler runs
	return decoded
}

func decodeSegments(p string) string {
	segments := strings.Split(p, "/")
	for i, segment := range segments {
		segments[i] = strings.ReplaceAll(decode(segment), "/", "%2F")
	}
	return strings.Join(segments, "/")
}

// withoutDots removes dot segments (RFC 3986 section 5.2.4). It returns "" for a path that leaves the root.
func withoutDots(p string) string {
	var kept []string
	segments := strings.Split(p, "/")
	for i, segment := range segments {
		if segment != "." && segment != ".." {
			kept = append(kept, segment)
			continue
		}
		if segment == ".." {
			if len(kept) < 2 { // only the empty segment before the leading slash is left
				return ""
			}
			kept = kept[:len(kept)-1]
		}
		if i == len(segments)-1 { // a final dot segment leaves a trailing slash
			kept = append(kept, "")
		}
	}
	return strings.Join(kept, "/")
}

func normalizeHost(header string) string {
	name, _, _ := strings.Cut(strings.ToLower(header), ":")
	return strings.TrimSuffix(name, ".")
}

func hasPathPrefix(p, prefix string) bool {
	return strings.HasPrefix(p+"/", strings.TrimSuffix(prefix, "/")+"/")
}
