package foreign

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
)

// This file hashes the access rules of an original, so that headgate notices when a rule is later changed, removed or added. The hashes
// ignore backends, timeouts, certificates and middlewares that do not restrict access, so users can edit those freely.

type accessRule struct {
	hash string
	// hashWithoutClass is a second valid hash for a rule of an Ingress with the default class, computed as if the Ingress had no class. A copy
	// records this hash if it was converted from a manifest without ingressClassName, to which the API server then added the default class.
	hashWithoutClass string
	// hosts is empty if the rule may match any host.
	hosts []string
	// mayReject is set if the rule may reject clients. If such a rule is new, the copies that serve its hosts fail closed.
	mayReject bool
}

func hashesOf(rules []accessRule) (hashes []string) {
	for _, r := range rules {
		hashes = append(hashes, r.hash)
	}
	slices.Sort(hashes)
	return slices.Compact(hashes)
}

type accessChecks struct {
	hashInputs []string // one string that identifies each check
	mayReject  bool
}

func (c *accessChecks) addHashInput(text string) {
	// Clip forces append to allocate a new array. The rules of one object start with copies of the same accessChecks, and would otherwise
	// overwrite each other's additions in the shared array.
	c.hashInputs = append(slices.Clip(c.hashInputs), text)
}

func (c *accessChecks) addCheck(text string) {
	c.addHashInput(text)
	c.mayReject = true
}

// The order of the checks does not affect the hash.
func (c *accessChecks) ruleFor(match ...string) accessRule {
	texts := slices.Compact(slices.Sorted(slices.Values(c.hashInputs)))
	return accessRule{hash: shortHash(slices.Concat(match, texts)...), mayReject: c.mayReject}
}

// maxFiltersOfRule limits how many filters are followed for one rule. A chain that exceeds the limit is assumed to restrict access.
const maxFiltersOfRule = 256

// A filter that cannot be found in o, the index of the old gateway's objects, is assumed to restrict access.
func (o *Objects) addFilters(checks *accessChecks, filters []claim.Key) {
	queue := slices.Clone(filters) // It grows while the loop runs.
	for i := 0; i < len(queue); i++ {
		key := queue[i]
		definitions := o.byKey[key]
		if definitions == nil {
			checks.addCheck(key.String())
		}
		for _, filter := range definitions {
			if len(queue)+len(filter.Members) > maxFiltersOfRule {
				checks.addCheck(filter.Digest)
				continue
			}
			for _, member := range filter.Members {
				queue = appendUnique(queue, o.traefikObjectsNamed(snapshot.KindMiddleware, member, filter.Namespace)...)
			}
			// Skip a chain, because its members are in the queue, and a filter that has no bearing on access.
			if isChain := len(filter.Members) > 0; isChain || !filter.Restricts {
				continue
			}
			hashInput := filter.Namespace + " " + filter.Digest // The namespace matters, because the filter may reference a Secret there.
			if filter.AdmitsAll {
				// This middleware only changes the path prefix or the scheme. That affects what clients can reach, so it has Restricts set and belongs
				// in the hash. But it rejects no client, so it is not a check.
				checks.addHashInput(hashInput)
			} else {
				checks.addCheck(hashInput)
			}
		}
	}
}

func (o *Objects) rulesOfIngressRoute(key claim.Key) (rules []accessRule) {
	for _, ingressRoute := range o.byKey[key] {
		for _, router := range ingressRoute.Routers {
			var checks accessChecks
			for _, ref := range router.Middlewares {
				o.addFilters(&checks, o.traefikObjectsNamed(snapshot.KindMiddleware, ref, key.Namespace))
			}
			// Traefik applies the TLSOption "default" to every host anyway, so only another TLSOption is a check of this route.
			if ref := router.TLSOption; ref.Name != "" && ref.Name != defaultTLSOption {
				o.addFilters(&checks, o.traefikObjectsNamed(snapshot.KindTLSOption, ref, key.Namespace))
			}
			// Exposure says where the route is served, such as on which Traefik entry points. That decides who can reach it.
			rule := checks.ruleFor(withoutWhitespace(router.Match), router.Exposure)
			rule.hosts = hostsInMatch(router.Match)
			rules = append(rules, rule)
		}
	}
	return rules
}

func withoutWhitespace(text string) string { return strings.Join(strings.Fields(text), "") }

var (
	hostMatcher = lazyregexp.New(`\bHost\(([^)]*)\)`)
	// onlyPaths matches a group of alternatives such as (Path(`/a`) || PathPrefix(`/b`)).
	onlyPaths = lazyregexp.New(`\((Path\w*\([^()]*\)(\|\|)?)+\)`)
	// negatesHost matches "!Host" and the start of any negated group.
	negatesHost = lazyregexp.New(`![(H]`)
)

// hostsInMatch returns the hostnames in a Traefik rule such as Host(`a.test`) && Path(`/x`).
// It returns nil if the rule might also match other hosts.
func hostsInMatch(match string) (hosts []string) {
	match = withoutWhitespace(match)
	// Collapse the alternatives between paths first, so that their "||" does not split the rule below.
	match = onlyPaths.ReplaceAllString(match, "Path()")
	for alternative := range strings.SplitSeq(match, "||") {
		matchers := hostMatcher.FindAllStringSubmatch(alternative, -1)
		if matchers == nil || negatesHost.MatchString(alternative) {
			return nil
		}
		for _, matcher := range matchers {
			quotedNames := matcher[1]
			for name := range strings.SplitSeq(quotedNames, ",") {
				const quotesAndDots = "`\"."
				hosts = appendUnique(hosts, strings.ToLower(strings.Trim(name, quotesAndDots)))
			}
		}
	}
	return hosts
}

// Originals computes the fingerprints (hashes of the access rules) of the originals in one snapshot.
type Originals struct {
	*Objects
	snapshot         *snapshot.Snapshot
	annotationReader *Reader
	// policies holds, by namespace, the old gateway's policies that restrict access and have targets.
	policies map[string][]*snapshot.ForeignPolicy
}

// NewOriginals returns the Originals of a snapshot. objects must be the index of the same snapshot.
func NewOriginals(s *snapshot.Snapshot, objects *Objects) *Originals {
	// Always use the default annotation prefix, so that a fingerprint does not depend on the host's configuration.
	o := &Originals{Objects: objects, snapshot: s, annotationReader: NewReader(""), policies: map[string][]*snapshot.ForeignPolicy{}}
	for _, list := range s.ForeignPolicies {
		for _, p := range list {
			if p.Restricts && len(p.Targets) > 0 {
				o.policies[p.Namespace] = append(o.policies[p.Namespace], p)
			}
		}
	}
	return o
}

func routeKinds() []string {
	return []string{"HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute"}
}

func isIngressGatewayOrRoute(kind string) bool {
	return kind == "Ingress" || kind == "Gateway" || slices.Contains(routeKinds(), kind)
}

func definesRouting(kind string) bool {
	return kind == snapshot.KindIngressRoute || isIngressGatewayOrRoute(kind)
}

// Fingerprints returns the hashes that a copy records in its annotation. objects lists everything that the copy was converted from:
// its originals, and their policies and filters. Objects that are not in the snapshot are skipped.
func (o *Originals) Fingerprints(objects []claim.Key) claim.Fingerprints {
	var list []claim.Replaced
	for _, key := range objects {
		hashes := o.currentHashes(key)
		if definesRouting(key.Kind) {
			hashes = hashesOf(o.rulesOf(key))
		}
		if len(hashes) > 0 {
			list = appendUnique(list, claim.Replaced{Object: key, Fingerprint: strings.Join(hashes, ".")})
		}
	}
	return claim.FingerprintsOf(list)
}

// definesRouting must be true for the kind of key.
func (o *Originals) rulesOf(key claim.Key) []accessRule {
	if key.Kind == snapshot.KindIngressRoute {
		return o.rulesOfIngressRoute(key)
	}
	kind, _ := snapshot.KindNamed(key.Kind)
	switch object := kind.Find(o.snapshot, key.Key).(type) {
	case *snapshot.Ingress:
		return o.rulesOfIngress(key, object)
	case *snapshot.Gateway:
		checks := o.checksOnObject(key, snapshot.Marks{Labels: object.Labels, Annotations: object.Annotations})
		// A Gateway has a single rule, which includes its settings for client certificates.
		return []accessRule{checks.ruleFor(object.ClientValidation()...)}
	case snapshot.Route:
		return o.rulesOfRoute(key, object)
	}
	return nil
}

func (o *Originals) checksOnObject(key claim.Key, marks snapshot.Marks) (checks accessChecks) {
	for _, finding := range o.annotationReader.Read(key, marks.Annotations) {
		if ReferredKind(finding.Annotation) != "" {
			o.addFilters(&checks, Mapper{Objects: o.Objects}.referencedObjects(&finding))
		} else if finding.Effect == FailsClosed {
			checks.addCheck(AnnotationFingerprint(key.Namespace, finding.Annotation, finding.Value))
		}
	}
	if names := marks.Annotations[snapshot.PoliciesAnnotation]; names != "" {
		checks.addCheck(names)
	}
	for _, p := range o.policies[key.Namespace] {
		for _, t := range p.Targets {
			// A target without a kind matches every kind.
			if t.Kind != "" && t.Kind != key.Kind {
				continue
			}
			selectedByLabels := t.Name == "" && t.Selects(marks.Labels)
			if t.Name == key.Name || selectedByLabels {
				checks.addCheck(p.Digest + "#" + t.Section)
			}
		}
	}
	return checks
}

func (o *Originals) rulesOfIngress(key claim.Key, ingress *snapshot.Ingress) (rules []accessRule) {
	checks := o.checksOnObject(key, snapshot.Marks{Annotations: ingress.Annotations})
	class := ingress.Annotations["kubernetes.io/ingress.class"]
	if ingress.Spec.IngressClassName != nil {
		class = *ingress.Spec.IngressClassName
	}
	hasDefaultClass := slices.ContainsFunc(o.snapshot.IngressClasses, func(c *snapshot.IngressClass) bool {
		return c.Default && c.Name == class
	})
	// The Traefik entry points and TLS decide who can reach the Ingress, so they are part of the hash.
	exposure := ingress.Annotations[traefikRouterPrefix+"entrypoints"] + " " + ingress.Annotations[traefikRouterPrefix+"tls"]
	addRule := func(host, path string) {
		rule := checks.ruleFor(class, exposure, host, path)
		rule.hosts = strings.Fields(host)
		if hasDefaultClass {
			rule.hashWithoutClass = checks.ruleFor("", exposure, host, path).hash
		}
		rules = append(rules, rule)
	}
	if ingress.Spec.DefaultBackend != nil {
		const anyHost, anyPath = "", ""
		addRule(anyHost, anyPath)
	}
	for _, rule := range ingress.Spec.Rules {
		if rule.HTTP == nil {
			continue
		}
		for _, path := range rule.HTTP.Paths {
			exact := path.PathType != nil && *path.PathType == "Exact"
			pathMatcher := fmt.Sprint(exact, cmp.Or(path.Path, "/")) // for example "false/shop"; it is only hashed
			addRule(rule.Host, pathMatcher)
		}
	}
	return rules
}

func (o *Originals) rulesOfRoute(key claim.Key, route snapshot.Route) (rules []accessRule) {
	routeChecks := o.checksOnObject(key, *route.LabelsAndAnnotations())
	outline := snapshot.OutlineOf(route)
	// The parents and hostnames are hashed too, but each as a separate entry without checks. If they were part of every rule's hash, adding
	// one hostname would change all hashes.
	for _, parentOrHostname := range slices.Concat(outline.Parents, outline.Hostnames) {
		rules = append(rules, accessRule{hash: shortHash(parentOrHostname)})
	}
	for _, routeRule := range outline.Rules {
		checks := routeChecks // a copy, which this rule's own filters extend
		for _, ref := range routeRule.Extensions {
			o.addFilters(&checks, []claim.Key{{Kind: ref.Kind, Namespace: key.Namespace, Name: ref.Name}})
		}
		for _, server := range routeRule.AuthServers {
			checks.addCheck(server)
		}
		for _, match := range routeRule.Matches {
			// Removing the last hostname widens the rule, so that must change its hash.
			matchesEveryHost := len(outline.Hostnames) == 0
			rule := checks.ruleFor(match, strconv.FormatBool(matchesEveryHost))
			rule.hosts = outline.Hostnames
			rules = append(rules, rule)
		}
	}
	return rules
}
