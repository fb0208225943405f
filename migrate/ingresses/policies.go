package ingresses

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/filter/basicauth"
	"headgate/gateway/filter/ratelimit"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
)

// access holds the annotations of an Ingress that become EdgePolicies: source ranges, basic authentication, rate limits and references
// to existing policies.
type access struct {
	// checksSpec and limitsSpec are the specs of two EdgePolicies, as generic maps, and may be empty. They are separate policies because
	// limit-allowlist becomes an `except`, which must exempt a client from the rate limits but not from the other checks.
	checksSpec, limitsSpec framework.Map
	// policyRefs are the policies that the Ingress references.
	policyRefs []string
	// convertedNames are the annotations that the fields above replace, without their prefix, such as "auth-type".
	convertedNames []string
	// remainingIngress is the Ingress, parsed again without those annotations.
	remainingIngress *claim.Claim
}

func (a *access) converts(annotation string) bool {
	return slices.Contains(a.convertedNames, annotation)
}

// in is the raw Ingress, and c is the same Ingress in parsed form.
//
// Any access control that is left over must make the routes fail closed. To find it, readAccess parses the Ingress again without the
// converted annotations.
func (t *translation) readAccess(c *claim.Claim, in *snapshot.Ingress) *access {
	a := &access{checksSpec: framework.Map{}, limitsSpec: framework.Map{}, remainingIngress: c}
	if c.InvalidReason != "" || c.FailClosedReason != "" {
		return a
	}
	a.readClients(c, in)
	a.readPolicyRefs(c)
	if paths := pathsOf(c); len(paths) > 0 { // all paths of an Ingress have the same annotations
		a.readBasicAuth(c, paths[0])
		a.readLimits(paths[0])
	}
	stripped := *in
	stripped.Annotations = maps.Clone(in.Annotations)
	maps.DeleteFunc(stripped.Annotations, func(fullName, _ string) bool {
		withoutPrefix := fullName[strings.IndexByte(fullName, '/')+1:]
		return a.converts(withoutPrefix)
	})
	alone := &snapshot.Snapshot{Ingresses: []*snapshot.Ingress{&stripped}}
	t.Source.NewReader().Read(alone, func(_ claim.Key, read *claim.Claim) { a.remainingIngress = read })
	return a
}

func pathsOf(c *claim.Claim) (all []*claim.Path) {
	for _, h := range c.Hosts {
		for i := range h.Paths {
			all = append(all, &h.Paths[i])
		}
		if h.Fallback != nil { // the default backend
			all = append(all, h.Fallback)
		}
	}
	return all
}

func networks(clients *model.IPAllowList) (all []string) {
	for _, prefix := range clients.Prefixes() {
		all = append(all, prefix.String())
	}
	return all
}

// c.IPAllowList is the final set of allowed networks: the allow-list minus the deny-list.
func (a *access) readClients(c *claim.Claim, in *snapshot.Ingress) {
	if c.IPAllowList == nil {
		return
	}
	a.convertedNames = append(a.convertedNames, "allowlist-source-range", "whitelist-source-range", "denylist-source-range")
	var denyLists []string
	for name, value := range in.Annotations {
		if strings.HasSuffix(name, "/denylist-source-range") {
			denyLists = append(denyLists, value)
		}
	}
	switch allowed := networks(c.IPAllowList); {
	case len(allowed) == 0: // The Ingress admits nobody, but in an EdgePolicy, an empty allow list would admit everybody.
		a.checksSpec["clients"] = framework.Map{"deny": []string{"0.0.0.0/0", "::/0"}}
	case c.OnlyDenyList && len(denyLists) == 1: // Copy the deny-list, which is easier to read than the list of all other networks.
		a.checksSpec["clients"] = framework.Map{"deny": strings.Fields(strings.ReplaceAll(denyLists[0], ",", " "))}
	default:
		a.checksSpec["clients"] = framework.Map{"allow": allowed}
	}
}

func (a *access) readPolicyRefs(c *claim.Claim) {
	if slices.ContainsFunc(c.Policies, func(ref claim.PolicyRef) bool { return ref.Invalid != "" }) {
		return // The annotation stays unconverted.
	}
	a.convertedNames = append(a.convertedNames, "policies")
	for _, ref := range c.Policies {
		a.policyRefs = append(a.policyRefs, strings.TrimPrefix(ref.String(), c.Meta.Namespace+"/"))
	}
}

func (a *access) readBasicAuth(c *claim.Claim, p *claim.Path) {
	f, _ := model.FilterOf[basicauth.Filter](p.Filters.List)
	password := f.Password
	if password == nil || password.Digest {
		return
	}
	if f.Any || len(f.Except) > 0 { // "satisfy: any", or exempt paths
		return
	}
	// The Secret must have one htpasswd file under the default key "auth".
	hasStandardLayout := !password.OneUserPerEntry && password.Key == ""
	secretKey := password.Secret.In(c.Meta.Namespace)
	inSameNamespace := secretKey.Namespace == c.Meta.Namespace
	if !hasStandardLayout || !inSameNamespace {
		return
	}
	a.convertedNames = append(a.convertedNames, "auth-type", "auth-secret", "auth-secret-type", "auth-realm", "satisfy")
	basic := framework.Map{"secret": password.Secret.Name}
	if password.Realm != "" {
		basic["realm"] = password.Realm
	}
	a.checksSpec["authenticate"] = []framework.Map{{"basic": basic}}
}

func (a *access) readLimits(p *claim.Path) {
	f, _ := model.FilterOf[ratelimit.Filter](p.Filters.List)
	var limits []framework.Map
	add := func(requests int, per string) {
		if requests == 0 {
			return
		}
		limit := framework.Map{"requests": requests, "per": per}
		if f.Group { // the limit counts across all edge hosts
			limit["scope"] = "group"
		}
		limits = append(limits, limit)
	}
	add(f.PerSecond, "second")
	add(f.PerMinute, "minute")
	if limits == nil {
		return
	}
	a.convertedNames = append(a.convertedNames, "limit-rps", "limit-rpm", "limit-burst-multiplier", "limit-allowlist", "limit-whitelist")
	a.limitsSpec["limits"] = limits
	if f.Allowlist != nil && len(networks(f.Allowlist)) > 0 {
		a.limitsSpec["except"] = []framework.Map{{"clients": networks(f.Allowlist)}}
	}
}

func (a *access) whyUnconverted(p path) string {
	// A raw nginx snippet is Optional only if it neither restricts access, nor routes requests, nor sets request headers. Check the original
	// path, because removing annotations can change how a snippet is classified.
	if !snippetOf(p.Path).Optional() {
		return "a snippet may control access"
	}
	strippedPaths := pathsOf(a.remainingIngress)
	at := slices.IndexFunc(strippedPaths, func(other *claim.Path) bool { return other.Position == p.Position })
	if at < 0 {
		return whyRestricted(p.ingress, p.Path)
	}
	return whyRestricted(a.remainingIngress, strippedPaths[at])
}

func (t *translation) haveSameAccess(a, b *claim.Claim) bool {
	if a == b { // Convert reads a single Ingress, and not its access control.
		return true
	}
	first, second := t.access[a], t.access[b]
	return a.AccessFingerprint == b.AccessFingerprint && a.FailClosedReason == b.FailClosedReason &&
		reflect.DeepEqual(first.checksSpec, second.checksSpec) && slices.Equal(first.policyRefs, second.policyRefs)
}

func (a *access) routeAnnotations() map[string]string {
	if len(a.policyRefs) == 0 {
		return nil
	}
	return map[string]string{snapshot.PoliciesAnnotation: strings.Join(a.policyRefs, ", ")}
}

func (t *translation) policies(c *claim.Claim) (all []*framework.Policy) {
	a := t.access[c]
	from := t.source(c).Get("metadata.annotations")
	if len(a.checksSpec) > 0 {
		all = append(all, t.conversion.Policy(from, c.Meta.Name+"-access", a.checksSpec))
	}
	if len(a.limitsSpec) > 0 {
		all = append(all, t.conversion.Policy(from, c.Meta.Name+"-limits", a.limitsSpec))
		addFinding(&t.Notes, c, "a request over the rate limit now gets status 429, and a burst cannot exceed the limit")
	}
	if len(all) > 0 {
		t.Notes = append(t.Notes, "EdgePolicies need their CRD; install it with: headgate crd | kubectl apply -f -")
	}
	return all
}
