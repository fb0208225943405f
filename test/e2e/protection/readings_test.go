package protection_test

import (
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
)

// reading is how one kind of server finds its handler for a path. It returns "" if no handler runs.
type reading struct {
	server string
	read   func(target string) string
}

var nginxReading = reading{"nginx", func(p string) string { return withoutDots(mergeSlashes(decode(p))) }}

// readings are those of common backends. An encoded slash that stays within its segment is written %2F.
func (s settings) readings() []reading {
	all := []reading{
		nginxReading,
		// It redirects a path that is not clean before decoding, and then decodes each segment.
		{"Go's ServeMux", func(p string) string { return either(p == withoutDots(mergeSlashes(p)), decodeSegments(p), "") }},
		// It matches the path as it came, and decodes parameters only.
		{"Express", func(p string) string { return p }},
		{"Tomcat", func(p string) string { return nginxReading.read(withoutParameters(p)) }},
		{"IIS", func(p string) string { return withoutDots(mergeSlashes(withoutBackslashes(decode(p)))) }},
		{"a server behind a proxy that decodes", func(p string) string { return nginxReading.read(decode(p)) }},
	}
	if s.guardsExpress {
		all = append(all, reading{"Express, without letter case", strings.ToLower},
			reading{"Express, without the trailing slash", func(p string) string { return strings.TrimSuffix(p, "/") }})
	}
	return all
}

// conceivable lists the paths that the habits of servers make of a target, in any combination. A request must be served only if
// they all agree.
func (s settings) conceivable(target string) []string {
	habits := []func(string) string{
		decode, decodeSegments, mergeSlashes, withoutDots, withoutParameters, withoutBackslashes,
		func(p string) string { return encodedDots.ReplaceAllString(p, ".") },
		func(p string) string {
			return either(strings.HasSuffix(p, "/..") || strings.HasSuffix(p, "/."), path.Clean(p), p)
		},
		func(p string) string { return afterTheEnd.ReplaceAllString(p, "") },
		func(p string) string { return authority.ReplaceAllString(p, "/") },
	}
	if s.guardsExpress {
		habits = append(habits, strings.ToLower, func(p string) string { return either(p == "/", p, strings.TrimSuffix(p, "/")) },
			func(p string) string { return either(p == "", p, strings.TrimSuffix(p, "/")+"/") })
	}
	paths := []string{target}
	for i := 0; i < len(paths); i++ {
		for _, habit := range habits {
			if p := habit(paths[i]); !slices.Contains(paths, p) {
				paths = append(paths, p)
			}
		}
	}
	return paths
}

var (
	slashes     = regexp.MustCompile(`//+`)
	parameters  = regexp.MustCompile(`;[^/]*`)
	encodedDots = regexp.MustCompile(`(?i)%2e`)
	afterTheEnd = regexp.MustCompile(`(?s)[;?\r\n].*`)
	authority   = regexp.MustCompile(`^//+[^/]*/?`)
)

func withoutBackslashes(p string) string { return strings.ReplaceAll(p, `\`, "/") }
func mergeSlashes(p string) string       { return slashes.ReplaceAllString(p, "/") }
func withoutParameters(p string) string  { return parameters.ReplaceAllString(p, "") }

func decode(p string) string {
	decoded, _ := url.PathUnescape(p) // "" is right for an invalid escape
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
			if len(kept) < 2 {
				return ""
			}
			kept = kept[:len(kept)-1]
		}
		if i == len(segments)-1 {
			kept = append(kept, "")
		}
	}
	return strings.Join(kept, "/")
}

// plainHost is the name that a backend makes of a Host header.
func plainHost(header string) string {
	name, _, _ := strings.Cut(strings.ToLower(header), ":")
	return strings.TrimSuffix(name, ".")
}

// below reports whether the path is the prefix or lies below it, segment by segment.
func below(p, prefix string) bool {
	return strings.HasPrefix(p+"/", strings.TrimSuffix(prefix, "/")+"/")
}
