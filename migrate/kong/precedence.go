package kong

import (
	"math"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
	"headgate/migrate/overlap"
)

// selector is one match of a rule, for one hostname on one listener. This file compares selectors to find requests that Kong and
// Gateway API would route differently.
//
// For example, take a rule for "POST /" that needs an API key, and a public rule for "/orders". Kong gives POST /orders to the first
// rule, because it has more kinds of conditions. Gateway API prefers the longer path, so the request would bypass the key check.
//
// In this example, the code calls the selector of "POST /" protected, and the selector of "/orders" its rival.
type selector struct {
	*rule
	gateway      *framework.Gateway // nil for a converted Ingress
	installation string             // the class of the Gateway or Ingress, which stands for the Kong installation that serves it
	listener     string
	host         string // "" for all hosts
	pathType     gatewayv1.PathMatchType
	// literalPrefix is the text with which all matching paths begin.
	literalPrefix string
	method        string // "" for all methods
	pathLength    int    // the length of the whole path, or of the whole regex
	headerCount   int
	regexPriority int // from the annotation konghq.com/regex-priority
	// unconvertedKinds counts the kinds of conditions that could not be converted. A rule with such a condition fails closed.
	unconvertedKinds int
}

// keepPrecedence makes a rule fail closed if it would get requests that Kong sends to a rule with different access checks. This can
// happen because Kong has one router for all Ingresses, routes and listeners, and ranks matches differently than Gateway API.
func keepPrecedence(rules []*rule) {
	var all []selector
	var index overlap.Index
	ofRule := map[*rule][]selector{}
	for _, r := range rules {
		if r.route.IsHTTP() {
			ofRule[r] = r.selectors()
		}
		for _, s := range ofRule[r] {
			index.Add(s.area(), len(all))
			all = append(all, s)
		}
	}
	neighbors := func(s selector) (found []selector) {
		for _, at := range index.Find(s.area()) {
			found = append(found, all[at])
		}
		return found
	}
	for _, r := range rules {
		if selectors := ofRule[r]; len(selectors) > 0 { // blockBarePath may add a rule to the route, so call it only once for each rule.
			selectors[0].blockBarePath(neighbors)
		}
	}
	for _, protected := range all {
		if protected.accessFingerprint == "" {
			continue
		}
		for _, rival := range neighbors(protected) {
			if rivalBypassesChecks(protected, rival, ofRule[protected.rule]) {
				rival.reportField.FailClosed("Kong sends some of this rule's requests to %s, which restricts access, but Gateway API would not; "+
					"change the matches so that they do not overlap, or give both the same plugins", protected.route.Source)
			}
		}
	}
}

func (s selector) area() overlap.Area { return overlap.Area{Host: s.host, PathPrefix: s.literalPrefix} }

// rivalBypassesChecks reports whether the migration would let requests bypass the access checks of protected. That happens if Kong gives
// those requests to protected, but headgate gives them to rival.
func rivalBypassesChecks(protected, rival selector, ofProtectedRule []selector) bool {
	rivalLacksChecks := protected.accessFingerprint != rival.accessFingerprint
	rivalHasBackend := len(rival.BackendRefs) > 0
	if !rivalLacksChecks || !rivalHasBackend || !protected.overlaps(rival) {
		return false
	}
	// Each rank depends on the other selector, because Kong can rank a prefix as a regex when it competes with a regex or an exact path.
	kongPrefersProtected := slices.Compare(protected.rankInKong(rival), rival.rankInKong(protected)) > 0
	if !kongPrefersProtected {
		return false
	}
	// headgate ranks only the selectors of one listener against each other, and protected may be on another listener than rival.
	return !slices.ContainsFunc(ofProtectedRule, func(candidate selector) bool { return candidate.keepsRequestsOf(protected, rival) })
}

// blockBarePath handles a prefix with a trailing slash. For example, /a/ is public, and "/" needs an API key. Kong sends the "bare" path /a
// to the protected rule. In Gateway API, the prefix /a/ also matches /a, which would become public. To prevent that, blockBarePath adds a
// rule that responds to exactly /a with 410. Beside a 404, the proxy would take /a/ for a bypass, and refuse it. In this example, s is the
// selector of the public rule.
func (s selector) blockBarePath(neighbors func(selector) []selector) {
	// In the example, s.StringPrefix is /a/, and s.literalPrefix is the bare path /a.
	if !strings.HasSuffix(s.StringPrefix, "/") || s.literalPrefix == "/" {
		return
	}
	protectsBarePath := func(other selector) bool {
		if other.accessFingerprint == "" || other.accessFingerprint == s.accessFingerprint {
			return false
		}
		return other.overlaps(s) && other.literalPrefix != s.literalPrefix && other.mayMatch(s.literalPrefix)
	}
	if !slices.ContainsFunc(neighbors(s), protectsBarePath) {
		return
	}
	match := s.rule.Matches[0]
	match.Path = framework.Exact(s.literalPrefix).Path
	s.reportField.Differs("%s without the trailing slash gets 410, because Kong sends it to a rule that restricts access", s.literalPrefix)
	s.route.Rules = append(s.route.Rules, &framework.Rule{
		HTTPRouteRule: gatewayv1.HTTPRouteRule{Matches: []gatewayv1.HTTPRouteMatch{match}}, From: s.From,
		Policies: []*framework.Policy{s.Policy(s.reportField, "gone", framework.Map{"respond": framework.Map{"status": 410}})},
	})
}

// unconvertedConditions counts the kinds of conditions, such as an SNI name, that the rule has in Kong but that are not converted. They
// still matter, because they raise the rule's rank in Kong.
func (r *rule) unconvertedConditions() int {
	source := r.route.Source
	countAnnotations := func(namePrefix string) int { return len(source.Annotations(annotationPrefix + namePrefix)) }
	count := countAnnotations("snis")
	if source.Kind == "Ingress" {
		return count // For an Ingress, the annotations for methods and headers are converted. For other routes, they count too.
	}
	count += countAnnotations("methods")
	if countAnnotations("headers.") > 0 {
		count++ // All headers together are one kind of condition.
	}
	return count
}

func (r *rule) selectors() (all []selector) {
	matches := r.Matches
	if len(matches) == 0 {
		matches = []gatewayv1.HTTPRouteMatch{{}}
	}
	unconverted := r.unconvertedConditions()
	for _, s := range r.hostsAndListeners() {
		s.rule = r
		s.unconvertedKinds = unconverted
		s.regexPriority = r.annotation("regex-priority").Int()
		for _, m := range matches {
			s.pathType, s.literalPrefix = framework.PathOf(m)
			s.pathLength = len(s.literalPrefix)
			s.headerCount = len(m.Headers)
			s.method = textOrEmpty(m.Method)
			if s.pathType == gatewayv1.PathMatchRegularExpression {
				// A converted regex has the form "(?:PATTERN)(?s).*". Drop a ^ at the start of PATTERN, and keep only the literal text that follows.
				s.literalPrefix = framework.LiteralPrefix(strings.Replace(s.literalPrefix, "(?:^", "(?:", 1))
			}
			all = append(all, s)
		}
	}
	return all
}

func textOrEmpty[T ~string](optional *T) string {
	if optional == nil {
		return ""
	}
	return string(*optional)
}

func (r *rule) hostsAndListeners() (all []selector) {
	for _, host := range hostsOrAll(r.route) {
		// All Ingresses of one host get the same listeners, so one selector is enough. route.On lists the listeners that are generated for a
		// converted Ingress, and is empty for a Gateway API route.
		isConvertedIngress := len(r.route.On) > 0
		if isConvertedIngress {
			all = append(all, selector{installation: r.class, host: host})
		}
		for i, ref := range r.route.Parents {
			g := r.route.Gateways[i]
			s := selector{gateway: g, installation: string(g.Spec.GatewayClassName), host: host}
			if ref.Kind != nil && *ref.Kind != "Gateway" { // a ListenerSet
				s.listener = string(ref.Name) + "/" + textOrEmpty(ref.SectionName)
				all = append(all, s)
				continue
			}
			for _, l := range g.Spec.Listeners {
				listenerHost := textOrEmpty(l.Hostname)
				s.listener = string(l.Name)
				s.host = host
				if hostCovers(host, listenerHost) {
					s.host = listenerHost
				}
				if framework.Attaches(ref, l) && hostCovers(listenerHost, s.host) {
					all = append(all, s)
				}
			}
		}
	}
	return all
}

func hostCovers(wider, host string) bool {
	if wider == "" || wider == host {
		return true
	}
	suffix, isWildcard := strings.CutPrefix(wider, "*")
	return isWildcard && strings.HasSuffix(host, suffix)
}

// sharesHost reports whether the other route covers a hostname of r, so that r's requests could fall through to it.
func sharesHost(r, other *framework.Route) bool {
	return len(other.Hostnames) == 0 || slices.ContainsFunc(other.Hostnames, func(wider string) bool {
		return slices.ContainsFunc(r.Hostnames, func(host string) bool { return hostCovers(wider, host) })
	})
}

// Only the selectors of one Kong installation can overlap. But a Gateway class cannot be compared with an Ingress class, so a Gateway's
// route is assumed to share its installation with every Ingress.
func (s selector) overlaps(other selector) bool {
	onlyOneIsIngress := (s.gateway == nil) != (other.gateway == nil)
	sameInstallation := s.installation == other.installation || onlyOneIsIngress
	hostsOverlap := hostCovers(s.host, other.host) || hostCovers(other.host, s.host)
	methodsOverlap := s.method == other.method || s.method == "" || other.method == ""
	if !sameInstallation || !hostsOverlap || !methodsOverlap {
		return false
	}
	return s.mayMatch(other.literalPrefix) || other.mayMatch(s.literalPrefix)
}

func (s selector) mayMatch(path string) bool {
	switch {
	case s.pathType == gatewayv1.PathMatchExact:
		return path == s.literalPrefix
	case s.pathType == gatewayv1.PathMatchRegularExpression || s.StringPrefix != "": // compared as strings, not by whole segments
		return strings.HasPrefix(path, s.literalPrefix)
	}
	// A prefix of whole segments. The added slashes make /a match /a and /a/b, but not /ab.
	return strings.HasPrefix(path+"/", strings.TrimSuffix(s.literalPrefix, "/")+"/")
}

// rankInKong returns the selector's sort key in Kong's default router, for a comparison with the selector other. The higher key wins.
func (s selector) rankInKong(other selector) []int {
	host := s.host
	regexRank := 0
	priority := 0
	prefixLength := len(s.literalPrefix)
	if s.reportField.Path() == "spec.defaultBackend" { // Kong gives a default backend neither a host nor a path
		host = ""
		prefixLength = 0
	}
	// Kong ranks regexes above prefixes. An exact path counts as a regex, because Kong implements it as one.
	//
	// A prefix can count as a regex too. For the prefix /a, Kong adds a regex that matches exactly /a. If the rule has a regex-priority, that
	// added regex can beat the regex or exact path of the other selector.
	competesAsRegex := s.regexPriority > 0 && other.pathType != gatewayv1.PathMatchPathPrefix
	if s.pathType != gatewayv1.PathMatchPathPrefix || competesAsRegex {
		regexRank = 1
		priority = s.regexPriority
		prefixLength = 0
	}
	hasHost := min(1, len(host))
	hasMethod := min(1, len(s.method))
	hasHeaders := min(1, s.headerCount)
	hasWildcard := strings.Count(host, "*")
	conditionKinds := hasHost + hasMethod + hasHeaders + s.unconvertedKinds
	plainHost := hasHost - hasWildcard
	return []int{conditionKinds, plainHost, s.headerCount, regexRank, priority, prefixLength}
}

// rankInHeadgate returns the selector's sort key in headgate; the higher key wins.
func (s selector) rankInHeadgate() []int {
	hostRank := len(s.host)
	if s.host != "" && s.host[0] != '*' {
		hostRank = math.MaxInt
	}
	order := []gatewayv1.PathMatchType{gatewayv1.PathMatchPathPrefix, gatewayv1.PathMatchRegularExpression, gatewayv1.PathMatchExact}
	pathTypeRank := slices.Index(order, s.pathType)
	methodRank := min(1, len(s.method))
	return []int{hostRank, pathTypeRank, s.pathLength, methodRank, s.headerCount}
}

// keepsRequestsOf reports whether s keeps rival from taking the requests of protected in headgate. For that, s, which is of the same rule,
// must have the same match as protected, must be on the same listener as rival, and must outrank rival.
func (s selector) keepsRequestsOf(protected, rival selector) bool {
	sameMatch := s.pathType == protected.pathType && s.literalPrefix == protected.literalPrefix && s.method == protected.method
	sameListener := s.gateway == rival.gateway && s.listener == rival.listener
	// The requests in question are for the narrower of the hosts of protected and rival. If s covers either host, it covers that one.
	coversHost := hostCovers(s.host, protected.host) || hostCovers(s.host, rival.host)
	if !sameMatch || !sameListener || !coversHost {
		return false
	}
	return slices.Compare(s.rankInHeadgate(), rival.rankInHeadgate()) > 0
}
