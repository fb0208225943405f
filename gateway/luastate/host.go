package luastate

import (
	"encoding/json"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// host is an Ingress host, a Gateway API host, or a page of the latter. Paths and rules refer to their routes by a route number, which is
// a position in Routes that starts at 1 as in Lua. The encoder has Routes as JSON already, because it finds equal routes by their text.
type host[RouteList json.RawMessage | []route] struct {
	ingressHost
	ruleHost
	Routes RouteList `json:"routes"`
}

type (
	encodedHost = host[json.RawMessage]
	decodedHost = host[[]route]
)

type ingressHost struct {
	Name        *model.HostName `json:"name,omitzero" show:"plain"`
	Passthrough bool            `json:"passthrough,omitzero" setting:"ssl-passthrough" default:"false"`
	HSTS        bool            `json:"hsts,omitzero" setting:"Strict-Transport-Security" default:"off" as:"on" rank:"1"`
	pathTables
	Outranked outrankedPrefixes `json:"elder,omitzero"`
	Regexes   []regex           `json:"regex,omitzero" show:"plain"`
	Rest      *route            `json:"rest,omitzero"` // serves the requests that match no path
}

type pathTables struct {
	Exact  pathTable `json:"exact,omitzero"`
	Prefix pathTable `json:"prefix,omitzero"` // Prefixes have no trailing slash, so "/" is "".
	// Lengths has the distinct lengths of the prefixes, longest first. The router tries each one at which a path segment ends.
	Lengths []int `json:"lengths,omitzero"`
}

// outrankedPrefixes are the prefixes that lose to a regex with a more specific literal start, as "/api" does to "/api/v[12]".
//
// They are in a nested object, as in stored states. A reader that took them for ordinary prefixes would send /api/v1 to the route for
// /api, and skip the access checks of the regex's route.
type outrankedPrefixes struct {
	pathTables
	LiteralStarts []string `json:"under" show:"plain"` // one for each regex of the host
}

func encodeIngressHost(h *model.Host, encoder *routeEncoder) []byte {
	body := &encoder.host
	*body = encodedHost{ingressHost: ingressHost{Name: &h.Name, Passthrough: h.Passthrough, HSTS: h.HSTS}}
	regexStarts := newRegexLiteralStarts(h)
	var outranked outrankedPrefixes
	routes := encoder.startRouteList()
	for _, r := range h.Routes {
		routeNumber := routes.add(r)
		switch path := r.Match.Path; path.Type {
		case model.PathExact:
			body.Exact = body.Exact.with(path.Value, routeNumber)
		case model.PathPrefix:
			if prefix := strings.TrimRight(path.Value, "/"); regexStarts.outranks(prefix) {
				outranked.addPrefix(prefix, routeNumber)
			} else {
				body.addPrefix(prefix, routeNumber)
			}
		case model.PathRegex:
			body.Regexes = append(body.Regexes, newRegex(path.Value, routeNumber))
			outranked.LiteralStarts = append(outranked.LiteralStarts, path.Under)
		case model.PathBeginning: // occurs only on Gateway API hosts
		}
	}
	if len(outranked.Prefix) > 0 {
		body.Outranked = outranked
	}
	if h.Rest != nil {
		body.Rest = new(newRoute(h.Rest, encoder))
	}
	body.Routes = routes.encoded()
	return encoder.encodeHost()
}

func (t *pathTables) addPrefix(prefix string, routeNumber int) {
	t.Prefix = t.Prefix.with(prefix, routeNumber)
	descending := func(a, b int) int { return b - a }
	if at, found := slices.BinarySearchFunc(t.Lengths, len(prefix), descending); !found {
		t.Lengths = slices.Insert(t.Lengths, at, len(prefix))
	}
}

// pathTable maps paths to route numbers.
type pathTable map[string]int

// with keeps the first route of a path, because the routes are sorted by precedence.
func (t pathTable) with(path string, routeNumber int) pathTable {
	if t == nil {
		t = pathTable{}
	}
	if t[path] == 0 {
		t[path] = routeNumber
	}
	return t
}

func (t pathTable) AppendJSON(buf []byte) []byte {
	j := jsonWriter{buf}
	j.object(func() {
		for _, path := range sortedKeys(t) {
			j.field(path).number(int64(t[path]))
		}
	})
	return j.buf
}

// regexLiteralStarts holds the literal starts of a host's regexes, in lower case and sorted.
type regexLiteralStarts []string

func newRegexLiteralStarts(h *model.Host) regexLiteralStarts {
	var starts regexLiteralStarts
	for _, r := range h.Routes {
		if r.Match.Path.Under != "" {
			starts = append(starts, r.Match.Path.Under)
		}
	}
	slices.Sort(starts)
	return starts
}

func (starts regexLiteralStarts) outranks(prefix string) bool {
	if len(starts) == 0 {
		return false
	}
	// For the prefix "/api", look for an entry that starts with "/api/" and is longer, such as "/api/v". If there is one, it is the first
	// entry that sorts after "/api/". Appending a zero byte makes the search skip "/api/" itself.
	directory := model.Lower(prefix) + "/"
	next, _ := slices.BinarySearch(starts, directory+"\x00")
	return next < len(starts) && strings.HasPrefix(starts[next], directory)
}
