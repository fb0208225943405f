package ingresshost

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/protection"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/filter/inspection"
	"headgate/gateway/filter/mirror"
	"headgate/gateway/filter/ratelimit"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Passthrough describes a host whose TLS connections are passed through.
type Passthrough struct {
	Entry  *core.Entry
	Stream claim.Stream
}

// routes[i] is the route of candidates[i].
func (ib *ingressBuild) choosePassthrough(candidates []candidate, routes []*model.Route) *Passthrough {
	// The oldest suitable Ingress is chosen. The loop goes on after that, so that each later Ingress is told why its annotation is ignored.
	var chosen *Passthrough
	for _, e := range ib.entries {
		if !e.Served.IngressTLS.Passthrough {
			continue
		}
		if why := ib.whyCannotPassThrough(e); why != "" {
			ib.reportRejectedPassthrough(e, problem.HostConflict, why)
			continue
		}
		hasHTTPSListener := slices.ContainsFunc(ib.Options.Listeners, func(l model.Listener) bool { return l.Scheme == model.HTTPS })
		if !hasHTTPSListener {
			ib.reportRejectedPassthrough(e, problem.UnusedAnnotation,
				"the gateway has no https listener; ask the administrator to set listeners.https")
			continue
		}
		// All TLS connections go to one backend, that of the path "/". So the annotation has no effect if e lacks that path, or if an older
		// Ingress already gets the connections.
		root := rootPathWithBackend(e, candidates, routes)
		olderIngressWasChosen := chosen != nil
		if root == nil || olderIngressWasChosen {
			ib.warnOfUnusedPassthrough(e)
			continue
		}
		if why := ib.bypassedAccessControl(e, candidates); why != "" {
			ib.reportRejectedPassthrough(e, problem.Unsupported, why)
			continue
		}
		chosen = ib.newPassthrough(root)
		ib.warnOfHTTPOnlyFeatures(root, candidates)
	}
	return chosen
}

func rootPathWithBackend(e *core.Entry, candidates []candidate, routes []*model.Route) *candidate {
	i := slices.IndexFunc(candidates, func(c candidate) bool { return c.Entry == e && c.Value == "/" && !c.isAppRoot })
	if i < 0 || routes[i].RespondsItself() {
		return nil
	}
	return &candidates[i]
}

func (ib *ingressBuild) newPassthrough(root *candidate) *Passthrough {
	stream := claim.Stream{
		Field: root.Fields().Service, On: claim.OnHTTPS, Transport: model.TCP, ServerName: ib.ServedName(), Class: ib.key.Class,
		Backend: root.Path.Backend, Options: claim.StreamOptions{Retry: true},
	}
	// The Service may have annotations that ask another gateway product for access control, which headgate does not enforce.
	// The backend is then marked as invalid, so that the connections are refused.
	service := snapshot.Key{Namespace: root.Entry.Served.Meta.Namespace, Name: stream.Backend.Service}
	refusalReason := ib.CheckForeignProtection(&root.ClaimedPath, service)
	stream.Backend.Invalid = cmp.Or(stream.Backend.Invalid, refusalReason)
	return &Passthrough{Entry: root.Entry, Stream: stream}
}

func (ib *ingressBuild) reportRejectedPassthrough(e *core.Entry, reason problem.Reason, message string) {
	field := e.Served.Object.Setting("ssl-passthrough").Field
	ib.Problems = append(ib.Problems, e.Served.Problem(field, reason, message).WithOutcome(problem.SettingIgnored))
}

// This is only a warning, because ingress-nginx also ignores the annotation on an Ingress that does not serve "/", and Helm charts rely on
// that.
func (ib *ingressBuild) warnOfUnusedPassthrough(e *core.Entry) {
	field := e.Served.Object.Setting("ssl-passthrough").Field
	ib.Problems = append(ib.Problems, e.Served.Warning(field, problem.UnusedAnnotation, fmt.Sprintf(
		"the annotation is ignored: connections would go to the Service of the path / of host %q, and this %s does not serve "+
			"that path; add it, or remove the annotation", ib.Name, e.Served.Kind)))
}

func (ib *ingressBuild) whyCannotPassThrough(e *core.Entry) string {
	hasHostname := ib.Name != model.AnyHost // If there is none, skip to the last line, which has a better message for that case.
	olderIngresses := ib.entries[:slices.Index(ib.entries, e)]
	for _, older := range olderIngresses {
		// An Ingress must not take a hostname away from an older Ingress of another namespace.
		if hasHostname && older.Served.Meta.Namespace != e.Served.Meta.Namespace {
			return fmt.Sprintf("the older %s serves host %q, and would get no more TLS connections; write another host, or remove one of the two",
				older.Served.Key(), ib.Name)
		}
	}
	return ib.whyCannotChangeTLS(e.Served)
}

// Only the paths in e's namespace count. The connections never reach the backends of other namespaces, and those namespaces must not be
// able to disable the passthrough.
func (ib *ingressBuild) bypassedAccessControl(e *core.Entry, candidates []candidate) string {
	for _, c := range candidates {
		// ACME challenges arrive over plain HTTP.
		if c.Version.Meta.Namespace != e.Served.Meta.Namespace || strings.HasPrefix(c.Path.Value, urlmatch.ACMEChallenges) {
			continue
		}
		if policy := protection.FirstName(c.Version.PolicyAccessFingerprint); policy != "" {
			return fmt.Sprintf("EdgePolicy %s checks the requests of %s, and the gateway cannot see requests that it passes through; "+
				"write backend-protocol: HTTPS instead, or use a namespace without that policy (block.cidrs bans addresses without one)",
				policy, c.Version.Key())
		}
		pathOwner := c.Entry
		inspectsRequests := c.Version.HasRequestChecks()
		// An Ingress fails closed, with 503, if headgate cannot enforce its access control. The passthrough must not get around the 503 of
		// another Ingress. If e itself fails closed, a later stage refuses its TLS connections, so that case needs no test here.
		otherIngressFailsClosed := pathOwner != e && pathOwner.Parsed.FailClosedReason != ""
		if inspectsRequests || otherIngressFailsClosed {
			return fmt.Sprintf("%s controls access to host %q by what requests contain, and the gateway cannot see requests that "+
				"it passes through; "+
				"write backend-protocol: HTTPS instead, or let everybody in by removing that access control (for the global one, "+
				"write enable-global-auth: \"false\")", c.Version.Key(), ib.Name)
		}
		if pathOwner.AllowedClients == nil {
			continue
		}
		// The connections are checked only against the IP allow-list of e. So the path must allow every client that e allows. That is the case
		// if intersecting the two lists leaves e's list unchanged. Equal lists have the same ID, and a nil list allows everyone.
		enforcedList, pathList := e.AllowedClients, pathOwner.AllowedClients
		isSubset := enforcedList != nil && enforcedList.Intersect(pathList).ID == enforcedList.ID
		if !isSubset {
			return fmt.Sprintf("%s has narrower source ranges for host %q, and the gateway cannot see the paths of requests that "+
				"it passes through; "+
				"write the same ranges here", c.Version.Key(), ib.Name)
		}
	}
	return ""
}

func (ib *ingressBuild) warnOfHTTPOnlyFeatures(root *candidate, candidates []candidate) {
	passthroughIngress := root.Version
	needsDecryptedRequests := func(f model.Filter) bool {
		return slices.Contains([]string{ratelimit.Filter{}.Kind(), inspection.Filter{}.Kind(), mirror.Filter{}.Kind()}, f.Kind())
	}
	if slices.ContainsFunc(root.Path.Filters.List, needsDecryptedRequests) || len(ib.canaries) > 0 {
		field := passthroughIngress.Object.Setting("ssl-passthrough").Field
		ib.Problems = append(ib.Problems, passthroughIngress.Warning(field, problem.UnusedAnnotation,
			"rate limits, ModSecurity, mirrors and canaries do not apply to TLS that is passed through, so all connections reach the pods; "+
				"write backend-protocol: HTTPS instead"))
	}
	warned := map[*core.Entry]bool{}
	for _, c := range candidates {
		sameBackend := c.Version.Meta.Namespace == passthroughIngress.Meta.Namespace && c.Path.Backend == root.Path.Backend
		needsNoWarning := sameBackend || c.isAppRoot || strings.HasPrefix(c.Path.Value, urlmatch.ACMEChallenges)
		if warned[c.Entry] || needsNoWarning {
			continue
		}
		warned[c.Entry] = true
		ib.Problems = append(ib.Problems, c.Version.Warning(c.Fields().Whole, problem.HostConflict, fmt.Sprintf(
			"TLS for host %q is passed through to the path / of %s, so other paths get plain HTTP only; write another host",
			ib.Name, passthroughIngress.Key())))
	}
}

func (st *Stage) recordPassthrough(key model.HostKey, next *Built) {
	if _, had := st.Passthroughs[key]; had {
		delete(st.Passthroughs, key)
		st.Inputs.DirtyL4 = true
	}
	if next != nil && next.passthrough != nil {
		st.Passthroughs[key] = next.passthrough
		st.Inputs.DirtyL4 = true
	}
}
