package routes

import (
	"cmp"
	"net/url"
	"strings"

	"headgate/gateway/model"
)

// urlMatcher returns a test for the routes that may serve a URL or a hostname, or nil if text is neither. It ignores precedence and runs
// no regex, because only the proxy knows which of these routes wins.
func urlMatcher(text string) func(*model.Host, *model.Route) bool {
	text = strings.TrimSpace(text)
	if !strings.Contains(text, "://") {
		text = "//" + text
	}
	target, err := url.Parse(text)
	if err != nil || !strings.Contains(target.Hostname(), ".") {
		return nil
	}
	hostname := target.Hostname()
	return func(h *model.Host, r *model.Route) bool {
		if h.Name == model.AnyHost || !(Route{Host: h.Name, Listener: h.Listener}).MatchesHost(hostname) {
			return false
		}
		switch path := r.Match.Path; {
		case target.Path == "" || path.Type == model.PathRegex:
			return true
		case path.Type == model.PathExact:
			return target.Path == cmp.Or(path.Value, "/")
		case path.Type == model.PathPrefix:
			return strings.HasPrefix(target.Path+"/", strings.TrimRight(path.Value, "/")+"/")
		default:
			return strings.HasPrefix(target.Path, path.Value)
		}
	}
}
