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

// hostBody writes what the router needs of one host:
//
//	{"name", "exact": {path: n}, "prefix": {path: n}, "lengths": [longest prefix first],
//	 "regex": [[pattern, n, literal, joins]], "routes": [route], "rest": route, "hsts": true, "passthrough": true}
//
// Routes that are the same, as those of one Ingress to one Service mostly are, stand there once. literal is how many bytes of the pattern
// write the text that it begins with (model.LiteralStart), and joins 1 for one of model.Joins: what is 0 at the end is left out. n counts routes from 1, as Lua does. Prefixes stand without their trailing slash, so that "/" is "".
// Prefixes that a regex goes before are in "elder": {"prefix", "lengths", "under": [text]}, with model.PathMatch.Under of each regex: a
// worker that does not know the word answers 404 for them, and opens nothing.
func hostBody(h *model.Host, names *profileNames) []byte {
	exact := map[string]int{}
	prefix := map[string]int{}
	elder := map[string]int{}
	before := newGoesBefore(h)
	var regexes []regex
	routes := newRouteList(names)
	for _, r := range h.Routes {
		n := routes.add(r)
		switch r.Match.Path.Type {
		case model.PathExact:
			addFirst(exact, r.Match.Path.Value, n)
		case model.PathPrefix:
			path := strings.TrimRight(r.Match.Path.Value, "/")
			if before.some(path) {
				addFirst(elder, path, n)
			} else {
				addFirst(prefix, path, n)
			}
		case model.PathRegex:
			regexes = append(regexes, regex{r.Match.Path, n})
		case model.PathBeginning: // only the hosts of listeners have it
		}
	}
	var j jsonWriter
	j.object(func() {
		j.field(fieldName).text(string(h.Name))
		if h.Passthrough {
			j.yes(fieldPassed)
		}
		if h.HSTS {
			j.yes(fieldHSTS)
		}
		plainPaths(&j, exact, prefix)
		if len(elder) > 0 {
			j.field(fieldElder).object(func() {
				plainPaths(&j, nil, elder)
				j.field(fieldUnder).array(len(regexes), func(i int) { j.text(regexes[i].path.Under) })
			})
		}
		if len(regexes) > 0 {
			j.field(fieldRegex).array(len(regexes), func(i int) { encodeRegex(&j, regexes[i]) })
		}
		if h.Rest != nil {
			encodeRoute(j.field(fieldRest), h.Rest, names)
		}
		j.field(fieldRoutes)
		j.buf = append(append(append(j.buf, '['), routes.buf...), ']')
	})
	return j.buf
}

// goesBefore is where the regexes of a host go before prefixes (model.PathMatch.Under), sorted.
type goesBefore []string

func newGoesBefore(h *model.Host) goesBefore {
	var under goesBefore
	for _, r := range h.Routes {
		if r.Match.Path.Under != "" {
			under = append(under, r.Match.Path.Under)
		}
	}
	slices.Sort(under)
	return under
}

// some reports whether a regex may take requests from a prefix: it begins with more than that and a slash.
func (g goesBefore) some(prefix string) bool {
	if len(g) == 0 {
		return false
	}
	below := model.Lower(prefix) + "/"
	at, _ := slices.BinarySearch(g, below+"\x00")
	return at < len(g) && strings.HasPrefix(g[at], below)
}

func plainPaths(j *jsonWriter, exact, prefix map[string]int) {
	j.paths(fieldExact, exact)
	j.paths(fieldPrefix, prefix)
	if len(prefix) > 0 {
		j.field(fieldLengths).numbers(lengths(prefix))
	}
}

// routeList is the routes of a host, each that differs from the others once.
type routeList struct {
	jsonWriter
	names  *profileNames
	places map[string]int
}

func newRouteList(names *profileNames) *routeList {
	return &routeList{names: names, places: map[string]int{}}
}

// add gives the number of the route, from 1.
func (l *routeList) add(r *model.Route) int {
	before := len(l.buf)
	if before > 0 {
		l.buf = append(l.buf, ',')
	}
	start := len(l.buf)
	encodeRoute(&l.jsonWriter, r, l.names)
	text := l.buf[start:]
	if n, known := l.places[string(text)]; known {
		l.buf = l.buf[:before]
		return n
	}
	l.places[string(text)] = len(l.places) + 1
	return len(l.places)
}

// regex is a pattern and the number of its route.
type regex struct {
	path model.PathMatch
	n    int
}

func encodeRegex(j *jsonWriter, r regex) {
	_, literal := model.LiteralStart(r.path.Value)
	fields := 4
	switch joins := model.Joins(r.path.Value); {
	case !joins && literal == 0:
		fields = 2
	case !joins:
		fields = 3
	}
	j.array(fields, func(i int) {
		switch i {
		case 0:
			j.text(r.path.Value)
		case 1:
			j.number(int64(r.n))
		case 2:
			j.number(int64(literal))
		default:
			j.number(1)
		}
	})
}

// addFirst keeps the first definition: routes stand in matching order.
func addFirst(m map[string]int, path string, n int) {
	if _, ok := m[path]; !ok {
		m[path] = n
	}
}

// lengths lists the distinct lengths of the prefixes, longest first: the router looks a path up
// once for each length at which an element of it ends.
func lengths(prefix map[string]int) []int64 {
	var all []int64
	for p := range prefix {
		all = append(all, int64(len(p)))
	}
	slices.SortFunc(all, func(a, b int64) int { return int(b - a) })
	return slices.Compact(all)
}

// encodeRoute leaves out what is the default:
//
//	{"backends": [id], "weights": [w], "unavailable": true, "redirect": {"status", "keepSlash"},
//	 "rewrite": [literal or group number], "policy": "connect,send,read,tries,total" (ms; total 0: no bound; then ",1" if connect must not be shortened),
//	 "maxBody": bytes, "profile": name, "pool": name, "cookiePath": path, "peerHost": host,
//	 "noLog": true, "mustBuffer": true, "fixedTimeout": true, "source": [kind, namespace, name, service, port]}
//
// Some routes have all this but the source in "guarded", and are "unavailable" themselves, for workers whose Lua is older than that
// field, as there are during an upgrade: those that are not open to all clients ("clients": name), that redirect clients elsewhere
// ("origin": scheme and host, in place of backends), and that hand on the host of the request ("$host" in "peerHost").
// Routes with "steps" have it in "stepped" instead, because workers that know "guarded" may not know steps.
func encodeRoute(j *jsonWriter, r *model.Route, names *profileNames) {
	j.object(func() {
		if !unavailable(r) && (len(r.Filters) > 0 || r.Clients != "" || r.Elsewhere() || strings.Contains(r.PeerHost, model.HostOfRequest)) {
			j.yes(fieldUnavailable)
			wrapper := fieldGuarded
			if len(r.Filters) > 0 {
				wrapper = fieldStepped
			}
			j.field(wrapper).object(func() {
				j.nonEmpty(fieldClients, ClientsName(r.Clients))
				encodeService(j, r, names)
			})
		} else {
			encodeService(j, r, names)
		}
		encodeClosings(j, r.Closings)
		encodeSource(j, r.Source)
	})
}

func encodeSource(j *jsonWriter, s model.Source) {
	source := []string{s.Kind, s.Namespace, s.Name, s.Service, s.Port}
	j.field(fieldSource).array(len(source), func(i int) { j.text(source[i]) })
}

// encodeService writes how a route is served, as fields of an object.
func encodeService(j *jsonWriter, r *model.Route, names *profileNames) {
	encodeBackends(j, r)
	for _, f := range r.Inline {
		encodeInlineFilter(j, f)
	}
	if len(r.Filters) > 0 && !unavailable(r) {
		encodeFilters(j, r.Filters)
	}
	if p := policy(r); p != "" {
		j.field(fieldPolicy).text(p)
	}
	named := r.Profile != names.inlined
	if named {
		j.field(fieldProfile).text(names.of(r.Profile))
	}
	if named && names.ofRules {
		encodeInline(j, r.Profile, names.inlined)
	}
	j.nonEmpty(fieldPool, r.Profile.Pool())
	// nginx itself enforces the cap of the inlined profile, for every kind of body.
	if r.MaxBodyBytes > 0 && (named || r.MaxBodyBytes != names.inlined.BodyClass.Bytes()) {
		j.field(fieldMaxBody).number(r.MaxBodyBytes)
	}
	if r.CookiePath != "/" {
		j.nonEmpty(fieldCookiePath, r.CookiePath)
	}
	j.nonEmpty(fieldPeerHost, r.PeerHost)
	encodeTrace(j, r.Trace)
	if r.NoAccessLog {
		j.yes(fieldNoLog)
	}
	if r.MustBuffer {
		j.yes(fieldMustBuffer)
	}
	if r.FixedTimeout {
		j.yes(fieldFixedTimeout)
	}
}

// unavailable reports whether a route returns 503 to everybody.
func unavailable(r *model.Route) bool {
	return r.Unavailable != "" || len(r.Filters) > 0 && !r.Profile.Steps ||
		!r.Elsewhere() && !slices.ContainsFunc(r.Backends, func(b model.Backend) bool { return b.Weight > 0 })
}

// profileNames remembers the names of profiles, of which there are few: each is a hash.
type profileNames struct {
	inlined model.Profile // has no name
	names   map[model.Profile]string
	ofRules bool // the routes are those of a Gateway's listener
}

func newProfileNames(inlined model.Profile) *profileNames {
	return &profileNames{inlined: inlined, names: map[model.Profile]string{}}
}

func (n *profileNames) of(p model.Profile) string {
	name, known := n.names[p]
	if !known {
		name = p.Name()
		n.names[p] = name
	}
	return name
}

func encodeBackends(j *jsonWriter, r *model.Route) {
	var used []model.Backend
	equal := true
	for _, b := range r.Backends {
		if b.Weight > 0 {
			used = append(used, b)
			equal = equal && b.Weight == used[0].Weight
		}
	}
	if unavailable(r) {
		j.field(fieldUnavailable).bool(true)
		if r.Invalid {
			j.yes(fieldInvalid)
		}
		return
	}
	if len(used) == 0 {
		return // redirects need none
	}
	j.field(fieldBackends).array(len(used), func(i int) { j.text(string(used[i].Upstream)) })
	if !equal {
		j.field(fieldWeights).array(len(used), func(i int) { j.number(int64(used[i].Weight)) })
	}
}

func encodeInlineFilter(j *jsonWriter, f model.Inline) {
	switch f := f.(type) {
	case model.RedirectHTTPS:
		j.field(fieldRedirect).object(func() {
			j.field(fieldStatus).number(int64(f.Status))
			if f.WithPort {
				j.yes(fieldWithPort)
			}
			if f.KeepTrailingSlash {
				j.field(fieldKeepSlash).bool(true)
			}
		})
	case model.RewritePath:
		j.nonEmpty(fieldOrigin, f.Origin)
		j.field(fieldRewrite).array(len(f.Parts), func(i int) {
			if f.Parts[i].Group > 0 {
				j.number(int64(f.Parts[i].Group))
			} else {
				j.text(f.Parts[i].Literal)
			}
		})
	}
}

// needsWholeConnectTimeout is true where model.Upstream.Reconnect would do harm: nginx does not try again after a time-out, or the
// time-out includes a TLS handshake, which a busy peer would have to begin again and again.
func needsWholeConnectTimeout(p *model.Profile) bool {
	return p.Protocol == model.ProtocolHTTPS || p.Protocol == model.ProtocolGRPCS ||
		p.RetryOn != 0 && (p.RetryOn&model.RetryTimeout == 0 || p.RetryOn&model.RetryNever != 0)
}

// policy is what the balancer knows of a route, "" for the defaults. It is one string because it
// is handed over in one variable of nginx.
func policy(r *model.Route) string {
	milliseconds := func(d, unset time.Duration) int64 {
		if d <= 0 {
			d = unset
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
	patient := needsWholeConnectTimeout(&r.Profile)
	if !patient && connect == defaultConnect.Milliseconds() && send == defaultSend.Milliseconds() &&
		read == defaultRead.Milliseconds() && tries == defaultTries && r.Retry.Total <= 0 {
		return ""
	}
	total := int64(0)
	if r.Retry.Total > 0 {
		total = milliseconds(r.Retry.Total, 0)
	}
	var j jsonWriter
	values := []int64{connect, send, read, tries, total}
	if patient {
		values = append(values, 1)
	}
	j.numbers(values)
	return string(j.buf[1 : len(j.buf)-1])
}
