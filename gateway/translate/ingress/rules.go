package ingress

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// maxPathBytes limits the length of a rule's path. By default, nginx accepts request lines of up to 8 KiB.
const maxPathBytes = 4096

// readRules translates spec.rules into hosts and paths. A rule with an invalid host is normally dropped. If the Ingress restricts access
// and the intended host can be guessed, its paths return 503 on that host instead, so that no other Ingress serves them unprotected.
func (in *parser) readRules() {
	hostIndexes := make(map[model.HostName]int, len(in.src.Spec.Rules))
	for i := range in.src.Spec.Rules {
		rule := &in.src.Spec.Rules[i]
		name, hostErr := model.ParseHostName(rule.Host)
		if hostErr != nil {
			field := fmt.Sprintf("spec.rules[%d].host", i)
			var guessed bool
			name, guessed = model.GuessHostName(rule.Host)
			if !guessed || !in.restrictsAccess() {
				in.addProblem(in.Problem(field, problem.InvalidHost, hostErr.Error()+"; the rule is not served"))
				continue
			}
			in.addProblem(in.Problem(field, problem.ClosedForProtection,
				fmt.Sprintf("%v; until then its paths return 503 on host %q, because the Ingress restricts access", hostErr, name)))
		}
		hostIndex, known := hostIndexes[name]
		if !known {
			hostIndex = len(in.Hosts)
			hostIndexes[name] = hostIndex
			in.Hosts = append(in.Hosts, claim.Host{HostKey: name.InClass(in.Class)})
		}
		host := &in.Hosts[hostIndex]
		firstNewPath := len(host.Paths)
		in.readPaths(i, rule.HTTP, host)
		if hostErr != nil {
			for k := firstNewPath; k < len(host.Paths); k++ {
				host.Paths[k].Backend.Invalid = "the host of its rule is invalid"
			}
		}
	}
	slices.SortFunc(in.Hosts, func(a, b claim.Host) int { return a.Compare(b.HostKey) })
}

func (in *parser) restrictsAccess() bool {
	return in.FailClosedReason != "" || in.IPAllowList != nil || in.AccessFingerprint != "" || len(in.Policies) > 0
}

func (in *parser) readPaths(ruleIndex int, src *networkingv1.HTTPIngressRuleValue, host *claim.Host) {
	if src == nil {
		return // all requests for the host go to the default backend
	}
	host.Paths = slices.Grow(host.Paths, len(src.Paths))
	for j := range src.Paths {
		if p, ok := in.readPath(ruleIndex, j, &src.Paths[j]); ok {
			host.Paths = append(host.Paths, p)
		}
	}
}

func (in *parser) newPath(at claim.Position, value string) claim.Path {
	p := claim.Path{Position: at, Match: claim.Match{Value: value}, Filters: in.filters, Settings: in.settings}
	if in.filters.Rewrite.Text == value { // as in ingress-nginx, a rewrite-target that equals the path has no effect
		p.Filters = withoutRewrite(in.filters)
	}
	return p
}

// Suppose that an Ingress requires a login for "/admin\n", with a stray line feed. If that path were dropped, requests for /admin might
// reach the same backend through an unprotected path "/". So everything that begins with "/admin" returns 503 instead.
func (in *parser) handleInvalidPath(p claim.Path, why string) (claim.Path, bool) {
	field := pathField(p.Position) + ".path"
	hasUsablePrefix := p.Value[0] == '/' // p.Value is never empty, because an empty path has become "/"
	if !hasUsablePrefix || !in.restrictsAccess() {
		in.addProblem(in.Problem(field, problem.InvalidPath, why+"; the path is not served").WithEffect(problem.LeftOut))
		return claim.Path{}, false
	}
	in.addProblem(in.Problem(field, problem.InvalidPath,
		why+"; until then all paths with the same beginning return 503, because the Ingress restricts access"))
	// Mark the path as an invalid regex. A later stage makes such a path match every request that begins with the regex's plain text.
	p.Value = validPathPrefix(p.Value)
	p.Regex = true
	p.InvalidReason = why
	p.Backend.Invalid = why
	return p, true
}

func (in *parser) readPath(ruleIndex, pathIndex int, src *networkingv1.HTTPIngressPath) (claim.Path, bool) {
	p := in.newPath(claim.Position{Rule: ruleIndex, Index: pathIndex}, cmp.Or(src.Path, "/"))
	if why := invalidPathReason(p.Value); why != "" {
		return in.handleInvalidPath(p, why)
	}
	p.Exact = src.PathType != nil && *src.PathType == networkingv1.PathTypeExact
	if src.PathType != nil && !knownPathType(*src.PathType) {
		p.Backend.Invalid = fmt.Sprintf("%q is not a path type; write Exact, Prefix or ImplementationSpecific", *src.PathType)
		in.addProblem(in.Problem(pathField(p.Position)+".pathType", problem.InvalidPath, p.Backend.Invalid+"; the path returns 503 as a Prefix"))
	}
	p.Regex = in.isRegexPath(&p.Match)
	if p.Backend.Invalid == "" {
		in.readBackend(&p, &src.Backend)
	}
	return p, true
}

// As in ingress-nginx, a path is a regex with use-regex, or with a rewrite-target that differs from the path.
func (in *parser) isRegexPath(m *claim.Match) bool {
	// With an invalid value such as use-regex: "maybe", the path "/admin/.*" is still treated as a regex. As a literal it would match no real
	// request, and another path, perhaps without access control, would serve /admin/users.
	if in.hasInvalidRegexAnnotation && !m.HasOnlyPlainCharacters() {
		return true
	}
	// The annotation rewrite-target is parsed into RewriteURL if it is a URL with variables, and otherwise into RewriteTarget.
	target := in.values.RewriteTarget.Text
	rewritesPath := target != "" && target != m.Value
	return in.values.UseRegex || in.values.RewriteURL != "" || rewritesPath
}

func (in *parser) readBackend(p *claim.Path, src *networkingv1.IngressBackend) {
	backend, invalidReason := convertBackend(src)
	p.Backend = backend
	p.Backend.Invalid = invalidReason
	if p.Backend.Invalid != "" {
		field := "service"
		if src.Service == nil && src.Resource != nil {
			field = "resource"
		}
		consequence := "; the path returns 503"
		if in.Canary != nil {
			consequence = "; the canary gets no requests"
		}
		in.addProblem(in.Problem(backendField(p.Position)+"."+field, problem.InvalidBackend, p.Backend.Invalid+consequence))
	}
}

func convertBackend(src *networkingv1.IngressBackend) (claim.Backend, string) {
	if src.Service == nil {
		if src.Resource != nil {
			return claim.Backend{}, fmt.Sprintf("a backend of kind %q cannot be served; write a service and its port", src.Resource.Kind)
		}
		return claim.Backend{}, "the backend is empty; write a service and its port"
	}
	out := claim.Backend{Service: src.Service.Name, PortName: src.Service.Port.Name}
	number := src.Service.Port.Number
	switch {
	case out.Service == "":
		return out, "the service has no name; write the name of a Service in the namespace of the Ingress"
	case out.PortName != "":
		return out, ""
	case number == 0:
		return out, fmt.Sprintf("service %q has no port; write port.number or port.name", out.Service)
	case number < 0 || number > 65535:
		return out, fmt.Sprintf("port %d of service %q is out of range; write 1 to 65535", number, out.Service)
	}
	out.PortNumber = uint16(number)
	return out, ""
}

func (in *parser) readDefaultBackend() {
	src := in.src.Spec.DefaultBackend
	hasNoRules := len(in.src.Spec.Rules) == 0
	if hasNoRules {
		if src == nil {
			in.addProblem(in.Problem("spec", problem.NoRules, "the Ingress serves nothing; write spec.rules or spec.defaultBackend"))
			return
		}
		in.Hosts = append(in.Hosts, claim.Host{HostKey: model.AnyHost.InClass(in.Class)})
	}
	if src == nil {
		return
	}
	fallback := in.newPath(claim.Position{Rule: claim.FallbackRule}, "/")
	if hasNoRules {
		fallback.Filters = forCatchAll(in.filters)
		in.AppRootRedirect = nil
	} else {
		fallback.Regex = in.isRegexPath(&fallback.Match)
	}
	in.readBackend(&fallback, src)
	for i := range in.Hosts {
		in.Hosts[i].Fallback = &fallback
	}
}

func knownPathType(t networkingv1.PathType) bool {
	switch t {
	case networkingv1.PathTypeExact, networkingv1.PathTypePrefix, networkingv1.PathTypeImplementationSpecific, "":
		return true
	}
	return false
}

func validPathPrefix(p string) string {
	if i := strings.IndexFunc(p, isControl); i >= 0 {
		p = p[:i]
	}
	return p[:min(len(p), maxPathBytes)]
}

func isControl(r rune) bool { return r < 0x20 || r == 0x7f }

func invalidPathReason(p string) string {
	switch {
	case p[0] != '/':
		return fmt.Sprintf("%s does not begin with \"/\"; write \"/\" in front of it", problem.Quote(p))
	case len(p) > maxPathBytes:
		return fmt.Sprintf("the path has %d bytes; write at most %d", len(p), maxPathBytes)
	}
	if i := strings.IndexFunc(p, isControl); i >= 0 {
		return fmt.Sprintf("%s holds the control byte %q; write the path without it", problem.Quote(p), p[i:i+1])
	}
	return ""
}
