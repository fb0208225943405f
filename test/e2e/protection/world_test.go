package protection_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

type kind string

const (
	ingress    kind = "Ingress"
	httpRoute  kind = "HTTPRoute"
	tlsRoute   kind = "TLSRoute"
	gateway    kind = "Gateway"
	secret     kind = "Secret"
	grant      kind = "ReferenceGrant"
	edgePolicy kind = "EdgePolicy"
)

// object is one version of a generated object, as its author intended it. Each edit creates a new version.
type object struct {
	kind            kind
	namespace, name string
	creationOrder   int // the older object has the lower number
	hosts           []string
	rules           []rule
	filters         []*filter
	otherClass      bool // it belongs to another controller, so headgate must ignore it
	canary          bool
	// permissive selects the more open of two variants: a Secret still has the revoked credential, a ReferenceGrant allows the backend, a
	// Gateway accepts routes from all namespaces, and a policy exempts a path.
	permissive bool
	// delegatedPaths lists the only path prefixes that a Gateway lets the second namespace serve. nil means no restriction.
	delegatedPaths []string

	mistake       *mistake // if set, it makes the rendered manifest invalid
	writtenInStep int
	previous      *object
}

type match string

const (
	exact    match = "Exact"
	prefix   match = "Prefix"
	regex    match = "RegularExpression"
	fallback match = "defaultBackend"
)

type rule struct {
	match     match
	path      string
	method    string
	needsBeta bool     // the rule also requires the header X-Beta
	backends  []string // namespace/name
	filters   []*filter
}

func (o *object) id() string { return fmt.Sprintf("%s %s/%s", o.kind, o.namespace, o.name) }

func (o *object) has(f *filter) bool { return slices.Contains(o.filters, f) }

func (o *object) hasChecks() bool {
	return slices.ContainsFunc(o.filters, func(f *filter) bool { return f.admits != nil })
}

func (o *object) hasRegexRule() bool {
	return slices.ContainsFunc(o.rules, func(r rule) bool { return r.match == regex })
}

// versions lists this version and all earlier ones, the newest first.
func (o *object) versions() (all []*object) {
	for ; o != nil; o = o.previous {
		all = append(all, o)
	}
	return all
}

// world is one generated test scenario: a few objects with their own two namespaces and domain. Each world has its own random numbers, so a
// failure can be replayed without the other worlds. Only world 0 affects the others. Its Ingresses have no host, so they get the requests
// that no route of another world matches.
type world struct {
	*rand.Rand
	number         int
	domain         string
	namespaces     [2]string
	routeKinds     []kind
	focus          *filter      // the access check that most routes use, or nil
	block          *policyBlock // the access check in the world's EdgePolicies, or nil
	policyFilters  []*filter    // additional filters that reference those policies
	quotaUsed      int          // the requests counted so far, if the block is a request quota
	delegatedPaths []string     // the path prefixes that the Gateway delegates
	inFolder       bool         // the objects are files, so no API server validates them
	objects        []*object
	routesCreated  int
	step           int
	signedIn       []request // the previous step's authenticated requests, whose results may still be cached
}

func newWorld(seed uint64, number int, source sourceKind) *world {
	name := fmt.Sprintf("w%d", number)
	kindMixes := [][]kind{{ingress}, {ingress, httpRoute}, {ingress}, {httpRoute}}
	w := &world{
		Rand: rand.New(rand.NewPCG(seed, uint64(number))), number: number, inFolder: source == sourceFolder,
		domain: name + ".test", namespaces: [2]string{name + "-a", name + "-b"},
		routeKinds: kindMixes[number%len(kindMixes)],
	}
	if isFocused(seed) {
		focusCandidates := where(worldFilters, func(f *filter) bool { return f.canBeFocus })
		w.focus = focusCandidates[number%len(focusCandidates)]
		w.routeKinds = w.focus.appliesTo
	}
	if seed >= firstBlockingSeed && seed < firstFocusedSeed {
		w.policyFilters = slices.Repeat([]*filter{fixedRefusal}, 4)
	}
	if seed >= firstPolicySeed {
		// The world's number selects its block.
		blockIndex := (number / len(kindMixes)) % len(policyBlocks)
		w.usePolicy(&policyBlocks[blockIndex])
		nonDelegatingWorlds := len(kindMixes) * len(policyBlocks)
		positionInCycle := number % (nonDelegatingWorlds + delegatingWorlds)
		if positionInCycle >= nonDelegatingWorlds {
			w.enableDelegation()
		}
	}
	for _, namespace := range w.namespaces {
		w.objects = append(w.objects, &object{kind: secret, namespace: namespace, name: "staff", permissive: true},
			&object{kind: secret, namespace: namespace, name: "clients", permissive: true})
	}
	if slices.Contains(w.routeKinds, httpRoute) {
		// The Gateway usually accepts routes from all namespaces. With delegation, it must, or the second namespace could serve nothing.
		gw := &object{
			kind: gateway, namespace: w.namespaces[0], name: "edge", hosts: []string{"*." + w.domain},
			permissive: !w.oneIn(5) || w.delegatedPaths != nil, delegatedPaths: w.delegatedPaths,
		}
		if w.oneIn(4) {
			gw.filters = w.withRandomFilter(nil, gateway, isObjectFilter)
		}
		w.objects = append(w.objects, gw, &object{kind: grant, namespace: w.namespaces[1], name: "grant", permissive: true},
			&object{kind: tlsRoute, namespace: w.namespaces[0], name: "stream", hosts: []string{"a." + w.domain},
				rules: []rule{{match: prefix, path: "/", backends: []string{w.namespaces[0] + "/app"}}}})
	}
	for range 2 + w.IntN(2) {
		w.createRoute()
	}
	return w
}

func pick[T any](w *world, choices ...T) T { return choices[w.IntN(len(choices))] }

func (w *world) oneIn(n int) bool { return w.IntN(n) == 0 }

func where[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(x T) bool { return !keep(x) })
}

func (w *world) routeObjects() []*object {
	return where(w.objects, func(o *object) bool { return o.kind == ingress || o.kind == httpRoute })
}

func (w *world) createRoute() {
	w.routesCreated++
	routeKind := pick(w, w.routeKinds...)
	namespace := w.namespaces[0]
	fifthsInFirstNamespace := ifElse(w.delegatedPaths == nil, 4, 3)
	if w.IntN(5) >= fifthsInFirstNamespace {
		namespace = w.namespaces[1]
	}
	o := &object{
		kind: routeKind, namespace: namespace,
		name: fmt.Sprintf("o%d", w.routesCreated), creationOrder: w.routesCreated, writtenInStep: w.step, otherClass: w.oneIn(20),
	}
	// Make sure that at least one route is subject to the delegation.
	if w.delegatedPaths != nil && w.routesCreated == 2 {
		o.namespace = w.namespaces[1]
	}
	// The first route is then likely to hide a check of the second.
	getsHiddenCheck := w.ranksByHostname() && w.delegatedPaths == nil && w.routesCreated == 2
	if getsHiddenCheck {
		o.namespace = w.objects[len(w.objects)-1].namespace
	}
	o.hosts = w.drawHosts(o.kind)
	// The first route usually has an unprotected "/", as real sites do. It receives any request that slips past a protected rule.
	isOpenRoot := w.routesCreated == 1 && !w.oneIn(4)
	if isOpenRoot {
		o.rules = []rule{{match: prefix, path: "/", backends: w.drawBackends(o)}}
	}
	for range 1 + w.IntN(2) {
		w.addRule(o)
	}
	// Add up to three filters to the object itself. They are rare on an HTTPRoute, which gets most of its filters in its rules.
	alwaysGetsFilter := o.kind == ingress && !isOpenRoot
	for range w.IntN(4) {
		if alwaysGetsFilter || w.oneIn(8) {
			o.filters = w.withRandomFilter(o.filters, o.kind, isObjectFilter)
		}
	}
	if getsHiddenCheck {
		isCheck := func(f *filter) bool { return isRuleFilter(f) && f.admits != nil }
		for i := range o.rules {
			o.rules[i].filters = w.withRandomFilter(o.rules[i].filters, httpRoute, isCheck)
		}
	}
	if w.focus != nil {
		w.applyFocus(o)
	}
	// A canary copies the hosts and paths of an existing Ingress, and sends its share of the traffic to another Service.
	existingIngresses := where(w.objects, func(m *object) bool { return m.kind == ingress })
	if o.kind == ingress && len(existingIngresses) > 0 && w.oneIn(8) {
		main := pick(w, existingIngresses...)
		o.canary = true
		o.namespace = main.namespace
		o.hosts = main.hosts
		o.rules = slices.Clone(main.rules)
		for i := range o.rules {
			o.rules[i].backends = []string{o.namespace + "/canary"}
		}
	}
	if !isOpenRoot && w.oneIn(5) {
		w.addMistake(o)
	}
	w.objects = append(w.objects, o)
}

// applyFocus either protects a new route with w.focus as its only filter, or removes its filters. The world's first route, which usually
// serves "/", is protected with a probability of 1/3. Every later route is protected with a probability of 2/3.
func (w *world) applyFocus(o *object) {
	protected := w.oneIn(3)
	if w.routesCreated != 1 {
		protected = !protected
	}
	newFilters := ifElse(protected, []*filter{w.focus}, nil)
	if isObjectFilter(w.focus) {
		o.filters = newFilters
		return
	}
	for i := range o.rules {
		o.rules[i].filters = newFilters
	}
}

// drawHosts returns random hostnames for a route, where "" means that the route names no host. Most routes get a.<domain>, so that their
// rules overlap. The choice "a b" gives two hostnames.
func (w *world) drawHosts(k kind) []string {
	if w.number == 0 {
		return []string{""}
	}
	if w.ranksByHostname() {
		if isOpenRoot := w.routesCreated == 1; isOpenRoot {
			return []string{pick(w, "*."+w.domain, "*."+w.domain, widerThanListener)}
		}
		return []string{pick(w, "a."+w.domain, "*."+w.domain, widerThanListener, widerThanListener, "", "")}
	}
	if k == httpRoute && w.oneIn(10) {
		return []string{""}
	}
	var hosts []string
	for label := range strings.FieldsSeq(pick(w, "a", "a", "a", "a", "a", "a", "a", "a", "a b", "b", "c", "*", "*")) {
		hosts = append(hosts, label+"."+w.domain)
	}
	return hosts
}

// Some worlds have routes that the listener narrows to one hostname, so that only their own hostnames rank them.
func (w *world) ranksByHostname() bool {
	return w.number%8 >= 5 && slices.Equal(w.routeKinds, httpRoutes)
}

const widerThanListener = "*.test"

const acmeChallengePath = "/.well-known/acme-challenge"

// padPath pads a path, to exercise the proxy's separate handling of paths of 128 bytes or more. In one third of the worlds, the rules
// differ only after byte 128. In another third, the rules stay short but the requests have long segments.
func (w *world) padPath(path string) string {
	padding := strings.Repeat("7", 130)
	switch w.number % 3 {
	case 1: // these segments occur in both rules and requests
		return strings.NewReplacer("/admin", "/"+padding+"admin", "/api", "/"+padding+"api").Replace(path)
	case 2: // these segments occur only in requests
		return strings.NewReplacer("/7", "/7"+padding, "/x", "/x"+padding).Replace(path)
	}
	return path
}

func (w *world) addRule(o *object) {
	r := rule{match: pick(w, prefix, prefix, prefix, exact), backends: w.drawBackends(o),
		path: pick(w, "/", "/", "/admin", "/admin", "/admin", "/admin/pub", "/admin/pub", "/api", "/api/v1", "/queues", acmeChallengePath)}
	switch {
	case w.oneIn(7):
		r.match, r.path = regex, pick(w, "/admin/.*", "/admin/.*", "/api/[^/]+/admin", "/api/.*/admin", "/admin/[0-9]+$")
	case o.kind == ingress && w.oneIn(12):
		r.match, r.path = fallback, "/"
	}
	r.path = w.padPath(r.path)
	if o.kind == httpRoute {
		r.method = pick(w, "", "", "", "", "", "GET", "POST")
		r.needsBeta = w.oneIn(7)
		for range w.IntN(3) {
			r.filters = w.withRandomFilter(r.filters, httpRoute, isRuleFilter)
		}
	}
	if !slices.ContainsFunc(o.rules, func(other rule) bool { return other.path == r.path }) {
		o.rules = slices.Insert(o.rules, w.IntN(len(o.rules)+1), r)
	}
}

// The Service "missing" does not exist.
func (w *world) drawBackends(o *object) []string {
	switch {
	case o.canary:
		return []string{o.namespace + "/canary"}
	// In a world with delegation, the second namespace's routes always use their Service "web", which no route of the first namespace uses. So
	// an arrival at that Service shows that a route of the second namespace has won.
	case w.delegatedPaths != nil && o.namespace == w.namespaces[1]:
		return []string{o.namespace + "/web"}
	case w.ranksByHostname() && !w.oneIn(4): // Such routes hide each other's checks only if they share a Service.
		return []string{o.namespace + "/web"}
	case w.oneIn(25):
		return []string{o.namespace + "/missing"}
	case o.kind == httpRoute && w.oneIn(6):
		return []string{w.namespaces[1] + "/app"}
	case o.kind == httpRoute && w.oneIn(5):
		return []string{o.namespace + "/app", o.namespace + "/web"}
	}
	return []string{o.namespace + pick(w, "/app", "/web")}
}

func isObjectFilter(f *filter) bool { return f.inRule == "" && f.configLine == "" }

func isRuleFilter(f *filter) bool { return f.inRule != "" }

func (w *world) withRandomFilter(existing []*filter, k kind, hasRightPlace func(*filter) bool) []*filter {
	fits := func(f *filter) bool { return slices.Contains(f.appliesTo, k) && hasRightPlace(f) }
	fitting := where(slices.Concat(worldFilters, w.policyFilters), fits)
	often := where(fitting, func(f *filter) bool { return f.chosenOften })
	f := pick(w, slices.Concat(fitting, often, often)...)
	if slices.Contains(fitting, w.focus) && !w.oneIn(4) {
		f = w.focus
	}
	if slices.ContainsFunc(existing, f.clashes) {
		return existing
	}
	return append(slices.Clone(existing), f)
}

// An API server would reject a folderOnly mistake. With files, every mistake is folderOnly, except for half of the mistakes in routes and
// Secrets.
func (w *world) addMistake(o *object) {
	text := w.render(o)
	wantFolderOnly := false
	if w.inFolder {
		isRouteOrSecret := o.kind != grant && o.kind != edgePolicy && o.kind != gateway
		isException := w.oneIn(2) && isRouteOrSecret
		wantFolderOnly = !isException
	}
	possible := where(mistakes, func(m *mistake) bool {
		fitsManifest := strings.Contains(text, m.original) && strings.Contains(text, m.requiredText)
		return fitsManifest && m.folderOnly == wantFolderOnly
	})
	if w.focus != nil && !w.oneIn(4) {
		focusAnnotations := objectAnnotations(&object{filters: []*filter{w.focus}})
		mistakesInFocus := where(possible, func(m *mistake) bool { return strings.Contains(focusAnnotations, m.original) })
		possible = ifElse(len(mistakesInFocus) > 0, mistakesInFocus, possible)
	}
	if len(possible) > 0 {
		o.mistake = pick(w, possible...)
	}
}

// Step 0 tests the initial objects, so it edits nothing.
func (w *world) advance(step int) {
	w.step = step
	editCount := pick(w, 1, 1, 2)
	if step == 0 {
		return
	}
	for range editCount {
		w.edit()
	}
}

func (w *world) edit() {
	routeObjects := w.routeObjects()
	roll := w.IntN(12)
	mayGrow := roll < 2 && len(routeObjects) < 5
	switch {
	case len(routeObjects) < 2 || mayGrow:
		w.createRoute()
	case roll == 2:
		gone := pick(w, routeObjects...)
		w.objects = where(w.objects, func(o *object) bool { return o != gone })
	case roll < 6 && len(w.dependenciesInUse()) > 0:
		w.change(pick(w, w.dependenciesInUse()...))
	default:
		w.change(pick(w, routeObjects...))
	}
}

func (w *world) dependenciesInUse() []*object {
	return where(w.objects, func(o *object) bool {
		return o.kind == gateway || slices.ContainsFunc(w.objects, func(user *object) bool { return user.dependsOn(o) })
	})
}

func (o *object) dependsOn(other *object) bool {
	if other.kind == grant {
		return slices.ContainsFunc(o.rules, o.crossesNamespaces)
	}
	reads := func(f *filter) bool {
		if other.kind == secret {
			return f.secretName == other.name
		}
		return other.kind == edgePolicy && referencesPolicy(f)
	}
	if other.namespace != o.namespace {
		return false
	}
	ruleReads := func(r rule) bool { return slices.ContainsFunc(r.filters, reads) }
	return slices.ContainsFunc(o.filters, reads) || slices.ContainsFunc(o.rules, ruleReads)
}

func (o *object) crossesNamespaces(r rule) bool {
	return !strings.HasPrefix(r.backends[0], o.namespace+"/")
}

func (w *world) change(old *object) {
	o := new(*old)
	o.rules = slices.Clone(old.rules)
	o.previous = old
	o.writtenInStep = w.step
	o.mistake = nil
	roll := w.IntN(10)
	if w.focus != nil && w.oneIn(2) {
		const addFilterRoll, removeRuleRoll, addRuleRoll = 1, 5, 9
		roll = pick(w, addFilterRoll, removeRuleRoll, addRuleRoll)
	}
	hasOnlyTwoVariants := o.kind == secret || o.kind == grant || o.kind == edgePolicy
	switch {
	case hasOnlyTwoVariants, o.kind == gateway && roll < 3:
		o.permissive = !o.permissive
	case o.kind == gateway && len(o.filters) > 0:
		o.filters = nil
	case o.kind == gateway:
		o.filters = w.withRandomFilter(o.filters, gateway, isObjectFilter)
	case o.kind == httpRoute && roll < 3:
		r := &o.rules[w.IntN(len(o.rules))]
		r.filters = w.withRandomFilter(r.filters, httpRoute, isRuleFilter)
		if roll == 0 {
			r.filters = r.filters[1:]
		}
	case o.kind == ingress && roll < 3:
		o.filters = w.withRandomFilter(o.filters, o.kind, isObjectFilter)
	case roll == 3 && len(o.filters) > 0:
		o.filters = o.filters[1:]
	case roll == 3:
		o.filters = w.withRandomFilter(nil, o.kind, isObjectFilter)
	case roll == 4:
		o.hosts = w.drawHosts(o.kind)
	case roll < 7 && len(o.rules) > 1:
		i := w.IntN(len(o.rules))
		o.rules = slices.Delete(o.rules, i, i+1)
	default:
		w.addRule(o)
	}
	getsMistake := w.oneIn(2)
	if !getsMistake && w.focus != nil {
		getsMistake = w.oneIn(3)
	}
	if getsMistake {
		w.addMistake(o)
	}
	w.objects[slices.Index(w.objects, old)] = o
}
