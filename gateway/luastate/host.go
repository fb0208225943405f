package luastate

import (
	"slices"
	"strings"
	"time"

	"headgate/gateway/model"
)

// The timeouts and tries that nginx.conf and the balancer use where a route names no others.
const (
	defaultConnect = 5 * time.Second
	defaultSend    = 60 * time.Second
	defaultRead    = 60 * time.Second
	defaultTries   = 3
)

// encodeIngressHost encodes an Ingress host as JSON for the Lua router. For example:
//
//	{"name": "shop.example", "exact": {"/login": 1}, "prefix": {"/cart": 2, "": 3}, "lengths": [5, 0], "routes": [{...}, {...}, {...}]}
//
// The number of a path is an index into "routes", starting at 1 as in Lua. Equal routes are stored once. Prefixes have no trailing
// slash, so "/" becomes "". Regexes are in the list "regex"; see encodeRegex.
//
// A prefix normally wins over a regex. But a regex "outranks" a prefix if its literal start, the text before its first special character,
// is more specific. So a request for /api/v1 goes to the regex "/api/v[12]", not to the prefix "/api".
//
// During an upgrade, nginx workers of an older release still run, and they do not know this rule. They would send /api/v1 to the route for
// /api, and skip the access checks of the regex's route. So outranked prefixes are put into a nested object, which those workers ignore.
func encodeIngressHost(h *model.Host, profiles *profileNames) []byte {
	exact := map[string]int{}
	prefix := map[string]int{}
	outrankedPrefix := map[string]int{}
	regexStarts := newRegexLiteralStarts(h)
	var regexes []regex
	routes := newRouteList(profiles)
	for _, r := range h.Routes {
		routeNumber := routes.add(r)
		switch r.Match.Path.Type {
		case model.PathExact:
			setIfAbsent(exact, r.Match.Path.Value, routeNumber)
		case model.PathPrefix:
			path := strings.TrimRight(r.Match.Path.Value, "/")
			if regexStarts.outranks(path) {
				setIfAbsent(outrankedPrefix, path, routeNumber)
			} else {
				setIfAbsent(prefix, path, routeNumber)
			}
		case model.PathRegex:
			regexes = append(regexes, regex{r.Match.Path, routeNumber})
		case model.PathBeginning: // occurs only on Gateway API hosts
		}
	}
	var j jsonWriter
	j.object(func() {
		j.field(fieldName).text(string(h.Name))
		if h.Passthrough {
			j.trueField(fieldPassthrough)
		}
		if h.HSTS {
			j.trueField(fieldHSTS)
		}
		encodeExactAndPrefixPaths(&j, exact, prefix)
		if len(outrankedPrefix) > 0 {
			j.field(fieldOutrankedPrefixes).object(func() {
				encodeExactAndPrefixPaths(&j, nil, outrankedPrefix) // no exact paths
				// The router needs the literal start of each regex, such as "/api/v", to decide whether that regex outranks a matching prefix.
				j.field(fieldRegexLiteralStarts).array(len(regexes), func(i int) {
					literalStart := regexes[i].path.Under
					j.text(literalStart)
				})
			})
		}
		if len(regexes) > 0 {
			j.field(fieldRegex).array(len(regexes), func(i int) { encodeRegex(&j, regexes[i]) })
		}
		// Rest is the route for requests that match no path.
		if h.Rest != nil {
			encodeRoute(j.field(fieldFallbackRoute), h.Rest, profiles)
		}
		// The routes are already encoded, and separated by commas.
		j.field(fieldRoutes)
		j.buf = append(j.buf, '[')
		j.buf = append(j.buf, routes.buf...)
		j.buf = append(j.buf, ']')
	})
	return j.buf
}

// regexLiteralStarts holds the literal starts of a host's regexes, in lower case and sorted. For example, "/api/v[12]" has the literal
// start "/api/v", which the model stores in the field Under.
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

// outranks reports whether some regex is more specific than a prefix path. For example, "/api/v[12]" outranks "/api".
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

// encodeExactAndPrefixPaths writes the fields "exact", "prefix" and "lengths". Both arguments map a path to the number of its route.
func encodeExactAndPrefixPaths(j *jsonWriter, exact, prefix map[string]int) {
	j.paths(fieldExact, exact)
	j.paths(fieldPrefix, prefix)
	if len(prefix) > 0 {
		j.field(fieldLengths).numbers(prefixLengths(prefix))
	}
}

// routeList collects the encoded routes of a host without duplicates.
type routeList struct {
	jsonWriter
	profiles     *profileNames
	numberByJSON map[string]int
}

func newRouteList(profiles *profileNames) *routeList {
	return &routeList{profiles: profiles, numberByJSON: map[string]int{}}
}

// add appends a route unless an equal route exists, and returns its number, starting at 1.
func (l *routeList) add(r *model.Route) int {
	// Encode the route at the end of the buffer, and truncate the buffer again if the route turns out to be a duplicate.
	lengthBeforeComma := len(l.buf)
	if lengthBeforeComma > 0 {
		l.buf = append(l.buf, ',')
	}
	routeStart := len(l.buf)
	encodeRoute(&l.jsonWriter, r, l.profiles)
	text := l.buf[routeStart:]
	if n, known := l.numberByJSON[string(text)]; known {
		l.buf = l.buf[:lengthBeforeComma]
		return n
	}
	number := len(l.numberByJSON) + 1
	l.numberByJSON[string(text)] = number
	return number
}

// regex is a pattern and the number of its route.
type regex struct {
	path        model.PathMatch
	routeNumber int
}

// encodeRegex writes a regex as an array of up to four elements. The last two only speed up the router, and trailing zeros are left out:
//
//  1. the pattern
//  2. the route number
//  3. the length of the pattern's literal start, by which the router skips regexes that cannot match
//  4. the number 1 if the router may join the pattern with others by "|"
func encodeRegex(j *jsonWriter, r regex) {
	_, literalLength := model.LiteralStart(r.path.Value)
	canCombine := model.CanCombineRegex(r.path.Value)
	j.buf = append(j.buf, '[')
	j.text(r.path.Value)
	j.buf = append(j.buf, ',')
	j.number(int64(r.routeNumber))
	if literalLength != 0 || canCombine {
		j.buf = append(j.buf, ',')
		j.number(int64(literalLength))
	}
	if canCombine {
		j.buf = append(j.buf, ',')
		j.number(1)
	}
	j.buf = append(j.buf, ']')
}

// setIfAbsent keeps the first route for a path, because the routes are sorted by precedence.
func setIfAbsent(m map[string]int, path string, n int) {
	if _, ok := m[path]; !ok {
		m[path] = n
	}
}

// prefixLengths lists the distinct lengths of the prefixes, longest first. The router looks up a request path once for each of
// these lengths at which a path segment ends.
func prefixLengths(prefix map[string]int) []int64 {
	var all []int64
	for p := range prefix {
		all = append(all, int64(len(p)))
	}
	slices.SortFunc(all, func(a, b int64) int { return int(b - a) }) // descending
	return slices.Compact(all)
}

// encodeRoute writes one route, and omits fields that have their default value. A simple route looks like this:
//
//	{"backends": ["shop/web/80"], "source": ["Ingress", "shop", "store", "web", "80"]}
//
// During an upgrade, workers of the old release still read the new routes. If such a worker ignored an unknown field, such as an IP
// allow-list, it would admit everybody. So a route with such a feature looks unavailable to old workers, and has its real fields in a
// nested object that only newer workers read:
//
//	{"unavailable": true, "guarded": {"clients": "name of the allow-list", "backends": [...]}, "source": [...]}
//
// Filters came in a later release than allow-lists, so some old workers read "guarded" but would ignore its filters. A route with filters
// therefore uses the key "stepped" instead.
func encodeRoute(j *jsonWriter, r *model.Route, profiles *profileNames) {
	j.object(func() {
		if !isUnavailable(r) && mustHideFromOldWorkers(r) {
			j.trueField(fieldUnavailable)
			wrapper := fieldAllowListWrapper // "guarded"
			if len(r.Filters) > 0 {
				wrapper = fieldFilterWrapper // "stepped"
			}
			j.field(wrapper).object(func() {
				j.fieldIfNotEmpty(fieldAllowListName, AllowListName(r.Clients))
				encodeRouteFields(j, r, profiles)
			})
		} else {
			encodeRouteFields(j, r, profiles)
		}
		encodeRejectedRequests(j, r.Closings) // requests that the route rejects because another rule protects them
		encodeSource(j, r.Source)
	})
}

// mustHideFromOldWorkers reports whether a route has one of the features for which encodeRoute nests its fields.
func mustHideFromOldWorkers(r *model.Route) bool {
	hasAllowList := r.Clients != ""
	if hasAllowList || len(r.Filters) > 0 {
		return true
	}
	if r.RespondsItself() { // Old workers cannot serve a route that needs no backend, such as a redirect to another site.
		return true
	}
	// Nor can they fill in the placeholder "$host" in the Host header for the backend.
	hostHeader := r.PeerHost
	return strings.Contains(hostHeader, model.HostOfRequest)
}

func encodeSource(j *jsonWriter, s model.Source) {
	source := []string{s.Kind, s.Namespace, s.Name, s.Service, s.Port}
	j.field(fieldSource).array(len(source), func(i int) { j.text(source[i]) })
}

// encodeRouteFields writes the fields that say how a route is served.
func encodeRouteFields(j *jsonWriter, r *model.Route, profiles *profileNames) {
	encodeBackends(j, r)
	// r.Inline holds the HTTPS redirect and the path rewrite. The router does both itself, so they are plain fields of the route.
	for _, f := range r.Inline {
		encodeInlineFilter(j, f)
	}
	if len(r.Filters) > 0 && !isUnavailable(r) {
		encodeFilters(j, r.Filters)
	}
	if p := balancerPolicy(r); p != "" {
		j.field(fieldBalancerPolicy).text(p)
	}
	hasOwnProfile := r.Profile != profiles.defaultProfile // A profile is a set of proxy settings with its own nginx location.
	if hasOwnProfile {
		j.field(fieldProfile).text(profiles.nameOf(r.Profile))
	}
	if hasOwnProfile && profiles.forGateway {
		// Jumping to the profile's location costs time. If the profile differs from the default only in how it handles request bodies, write
		// the body size up to which a request can stay in the default location.
		encodeInlineBodyLimit(j, r.Profile, profiles.defaultProfile)
	}
	j.fieldIfNotEmpty(fieldPool, r.Profile.Pool()) // the keepalive pool for backend connections
	// The default location of nginx.conf limits the body size to defaultProfile.BodyClass. If the route has that same limit, nginx enforces
	// it, and the JSON need not repeat it.
	enforcedByNginx := !hasOwnProfile && r.MaxBodyBytes == profiles.defaultProfile.BodyClass.Bytes()
	if r.MaxBodyBytes > 0 && !enforcedByNginx {
		j.field(fieldMaxBody).number(r.MaxBodyBytes)
	}
	if r.CookiePath != "/" { // the path of the sticky session cookie; "/" is the default
		j.fieldIfNotEmpty(fieldCookiePath, r.CookiePath)
	}
	j.fieldIfNotEmpty(fieldHostHeader, r.PeerHost) // the Host header for the backend
	encodeTrace(j, r.Trace)
	if r.NoAccessLog {
		j.trueField(fieldNoLog)
	}
	if r.MustBuffer { // A request body that does not fit on the disk is rejected instead of streamed.
		j.trueField(fieldMustBuffer)
	}
	if r.FixedTimeout { // A user has chosen the read timeout, so the proxy must not extend it for streamed responses.
		j.trueField(fieldFixedTimeout)
	}
}

// isUnavailable reports whether a route returns an error to everybody. That is the case if its object is invalid, if its profile lacks
// the Lua phases that run its filters, or if it needs a backend and has none with a positive weight.
func isUnavailable(r *model.Route) bool {
	if r.Unavailable != "" { // The field holds the reason.
		return true
	}
	canRunFilters := r.Profile.Steps // The profile's location has the Lua phases for filters.
	if len(r.Filters) > 0 && !canRunFilters {
		return true
	}
	hasBackend := slices.ContainsFunc(r.Backends, func(b model.Backend) bool { return b.Weight > 0 })
	return !hasBackend && !r.RespondsItself()
}

// profileNames caches the names of profiles, which are hashes. A profile is a set of proxy settings with its own nginx location.
type profileNames struct {
	defaultProfile model.Profile // served by "location /", so it needs no name
	byProfile      map[model.Profile]string
	forGateway     bool // set while Gateway API routes are encoded, because only they get encodeInlineBodyLimit
}

func newProfileNames(defaultProfile model.Profile) *profileNames {
	return &profileNames{defaultProfile: defaultProfile, byProfile: map[model.Profile]string{}}
}

func (n *profileNames) nameOf(p model.Profile) string {
	name, known := n.byProfile[p]
	if !known {
		name = p.Name()
		n.byProfile[p] = name
	}
	return name
}

func encodeBackends(j *jsonWriter, r *model.Route) {
	var activeBackends []model.Backend
	equalWeights := true
	for _, b := range r.Backends {
		if b.Weight > 0 {
			activeBackends = append(activeBackends, b)
			equalWeights = equalWeights && b.Weight == activeBackends[0].Weight
		}
	}
	if isUnavailable(r) {
		j.field(fieldUnavailable).bool(true)
		if r.Invalid { // respond with 500 instead of 503, as Gateway API requires
			j.trueField(fieldInvalid)
		}
		return
	}
	if len(activeBackends) == 0 {
		return // redirects need none
	}
	j.field(fieldBackends).array(len(activeBackends), func(i int) { j.text(string(activeBackends[i].Upstream)) })
	if !equalWeights {
		j.field(fieldWeights).array(len(activeBackends), func(i int) { j.number(int64(activeBackends[i].Weight)) })
	}
}

func encodeInlineFilter(j *jsonWriter, f model.Inline) {
	switch f := f.(type) {
	case model.RedirectHTTPS:
		j.field(fieldRedirect).object(func() {
			j.field(fieldStatus).number(int64(f.Status))
			if f.WithPort {
				j.trueField(fieldWithPort)
			}
			if f.KeepTrailingSlash {
				j.field(fieldKeepSlash).bool(true)
			}
		})
	case model.RewritePath:
		j.fieldIfNotEmpty(fieldRewriteOrigin, f.Origin)
		// A number stands for a capture group, so "/v2/$1" is written as ["/v2/", 1].
		j.field(fieldRewrite).array(len(f.Parts), func(i int) {
			if f.Parts[i].Group > 0 {
				j.number(int64(f.Parts[i].Group))
			} else {
				j.text(f.Parts[i].Literal)
			}
		})
	}
}

// needsWholeConnectTimeout reports whether the balancer must not shorten the connect timeout.
//
// For some upstreams, such as NodePorts, the balancer normally gives up a slow connection attempt early, and opens a new connection that
// may reach another pod. That would do harm in two cases. With TLS, the timeout also covers the handshake, which a busy backend would have
// to start again. And if nginx does not retry after a timeout, the request would simply fail.
func needsWholeConnectTimeout(p *model.Profile) bool {
	if p.Protocol == model.ProtocolHTTPS || p.Protocol == model.ProtocolGRPCS {
		return true
	}
	if p.RetryOn == 0 { // the default conditions, which include timeouts
		return false
	}
	retriesAfterTimeout := p.RetryOn&model.RetryTimeout != 0 && p.RetryOn&model.RetryNever == 0
	return !retriesAfterTimeout
}

// balancerPolicy encodes a route's timeouts and retries as "connect,send,read,tries,total", or "" if all are defaults. Times are in
// milliseconds, and a total of 0 means no limit. A final ",1" forbids shortening the connect timeout.
// It is one string, because it reaches the balancer in one nginx variable.
func balancerPolicy(r *model.Route) string {
	milliseconds := func(d, fallback time.Duration) int64 {
		if d <= 0 {
			d = fallback
		}
		return max(1, d.Milliseconds())
	}
	tries := int64(r.Retry.Tries)
	if tries <= 0 {
		tries = defaultTries
	}
	connect := milliseconds(r.Timeouts.Connect, defaultConnect)
	send := milliseconds(r.Timeouts.Send, defaultSend)
	read := milliseconds(r.Timeouts.Read, defaultRead)
	needsWholeTimeout := needsWholeConnectTimeout(&r.Profile)
	hasDefaultTimeouts := connect == defaultConnect.Milliseconds() && send == defaultSend.Milliseconds() && read == defaultRead.Milliseconds()
	hasDefaultRetries := tries == defaultTries && r.Retry.Total <= 0
	if hasDefaultTimeouts && hasDefaultRetries && !needsWholeTimeout {
		return ""
	}
	total := int64(0) // the time limit for all tries together
	if r.Retry.Total > 0 {
		total = milliseconds(r.Retry.Total, 0)
	}
	var j jsonWriter
	values := []int64{connect, send, read, tries, total}
	if needsWholeTimeout {
		values = append(values, 1)
	}
	j.numbers(values)
	return string(j.buf[1 : len(j.buf)-1]) // j has written a JSON array, so remove the brackets
}
