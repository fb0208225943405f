package gatewayapi

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
)

// The limits that the BackendTLSPolicy CRD sets.
const (
	maxPolicyCAs   = 8
	maxPolicyNames = 5
	maxURIBytes    = 253
)

var absoluteURI = lazyregexp.New(`^[A-Za-z][A-Za-z0-9+.-]*:[!-~]+$`)

// parsedTLSPolicy is a parsed BackendTLSPolicy together with its CA bundles.
// It is cached and shared by all routes, because parsing is slow.
type parsedTLSPolicy struct {
	bundles []caBundle
	// acceptedFault makes the condition Accepted false. The backends then get no requests.
	acceptedFault *fault
	// resolvedRefsFault makes the condition ResolvedRefs false. It describes a CA bundle that cannot be used.
	resolvedRefsFault *fault
	tls               *model.BackendTLS                         // the settings without a client certificate
	byClientSecret    map[snapshot.Key]tlsWithClientCertificate // a cache, keyed by the client certificate's Secret
}

// tlsWithClientCertificate holds a policy's TLS settings combined with a Gateway's client certificate. tls is nil if
// the certificate is unusable.
type tlsWithClientCertificate struct {
	secret *snapshot.Secret
	tls    *model.BackendTLS
}

// A non-empty whyInvalid says why the policy cannot be enforced. The backend must then get no requests.
func backendTLS(ctx *routeContext, backend claim.Backend, port *snapshot.ServicePort) (_ *model.BackendTLS, whyInvalid string) {
	service := snapshot.Key{Namespace: backend.Namespace, Name: backend.Service}
	policy := ctx.policyBehindAliases(service, port)
	if policy == nil {
		// The old API version v1alpha2 lets a policy target a Service in another namespace. headgate does not support that. But the policy's
		// author expects TLS, so fail instead of sending plain text.
		if crossNamespace := ctx.crossNamespacePolicy(service, port.Name); crossNamespace != nil {
			return nil, fmt.Sprintf("BackendTLSPolicy %s cannot be used", crossNamespace.Key)
		}
		return nil, ""
	}
	parsed := ctx.parseTLSPolicy(policy)
	if parsed.acceptedFault != nil {
		return nil, fmt.Sprintf("BackendTLSPolicy %s cannot be used", policy.Key)
	}
	secretKey, whyInvalid := ctx.clientCertificateForRoutes(ctx.gateway)
	if whyInvalid != "" {
		return nil, whyInvalid
	}
	if secretKey.Name == "" {
		return parsed.tls, ""
	}
	tls := parsed.withClientSecret(secretKey, ctx.secret(secretKey))
	if tls == nil {
		return nil, fmt.Sprintf("the client certificate of Gateway %s cannot be used; write a chain of at most %d KiB",
			ctx.gateway.Key, maxClientChainBytes/1024)
	}
	return tls, ""
}

func (p *parsedTLSPolicy) withClientSecret(key snapshot.Key, secret *snapshot.Secret) *model.BackendTLS {
	cached := p.byClientSecret[key]
	// Objects are immutable, so a different pointer means that the Secret has changed and must be parsed again.
	if cached.secret != secret {
		cached = tlsWithClientCertificate{secret: secret, tls: withClientCertificate(*p.tls, secret)}
		p.byClientSecret[key] = cached
	}
	return cached.tls
}

func (l *lookup) oldestPolicy(service snapshot.Key, portName string) *snapshot.BackendTLSPolicy {
	for _, p := range l.backendTLSPolicies(service) {
		if !isCrossNamespace(p) && targetsService(p, service, portName) {
			return p
		}
	}
	return nil
}

func targetsService(p *snapshot.BackendTLSPolicy, service snapshot.Key, portName string) bool {
	return slices.ContainsFunc(p.Spec.TargetRefs, func(ref gatewayv1.LocalPolicyTargetReferenceWithSectionName) bool {
		isService := ref.Group == "" && ref.Kind == kindService
		return isService && string(ref.Name) == service.Name && string(valueOr(ref.SectionName, "")) == portName
	})
}

func (l *lookup) parseTLSPolicy(p *snapshot.BackendTLSPolicy) *parsedTLSPolicy {
	validation := &p.Spec.Validation
	var bundles []caBundle
	for _, ref := range validation.CACertificateRefs[:min(len(validation.CACertificateRefs), maxPolicyCAs)] {
		bundles = append(bundles, l.resolveCABundle(p.Namespace, ref))
	}
	if cached := l.index.parsedTLSPolicies[p]; cached != nil && slices.Equal(cached.bundles, bundles) {
		return cached
	}
	parsed := &parsedTLSPolicy{bundles: bundles, byClientSecret: map[snapshot.Key]tlsWithClientCertificate{}}
	var tls model.BackendTLS
	tls, parsed.acceptedFault = readValidation(validation)
	// Fail closed on unknown fields, because they might ask for stricter verification.
	const anyFieldPrefix = ""
	if why := checkUnknownAccessFields(&p.Meta, backendTLSFields, anyFieldPrefix); why != "" {
		parsed.acceptedFault = newFault("spec", gatewayv1.PolicyReasonInvalid, why+"; remove it; until then the pods get no requests")
	}
	if p.Unreadable {
		parsed.acceptedFault = newFault("spec", gatewayv1.PolicyReasonInvalid,
			"the manifest cannot be read; correct it; until then the pods get no requests")
	}
	var lastCA model.TLSDependency
	tls.CA, lastCA, parsed.resolvedRefsFault = joinBundles(bundles)
	if len(tls.CA) > 0 {
		tls.Dependencies = []model.TLSDependency{lastCA}
	}
	hasUsableCA := tls.SystemCA || len(tls.CA) > 0
	if parsed.acceptedFault == nil && !hasUsableCA {
		parsed.acceptedFault = newFault("spec.validation.caCertificateRefs", gatewayv1.BackendTLSPolicyReasonNoValidCACertificate,
			"none of them can be used; until one can, the pods get no requests")
	}
	parsed.acceptedFault = withOriginalFieldNames(p, parsed.acceptedFault)
	parsed.resolvedRefsFault = withOriginalFieldNames(p, parsed.resolvedRefsFault)
	parsed.tls = model.NewBackendTLS(tls)
	l.index.parsedTLSPolicies[p] = parsed
	return parsed
}

func readValidation(validation *gatewayv1.BackendTLSPolicyValidation) (model.BackendTLS, *fault) {
	refuse := func(field, message string) (model.BackendTLS, *fault) {
		return model.BackendTLS{}, newFault("spec.validation."+field, gatewayv1.PolicyReasonInvalid,
			message+"; until then the pods get no requests")
	}
	name, ok := parseCertificateName(string(validation.Hostname))
	wellKnownCAs := valueOr(validation.WellKnownCACertificates, "")
	usesSystemCAs := wellKnownCAs != ""
	usesOwnCAs := len(validation.CACertificateRefs) > 0
	hasExactlyOneCASource := usesSystemCAs != usesOwnCAs
	switch {
	case !ok || strings.HasPrefix(name, "*"):
		return refuse("hostname", problem.Quote(string(validation.Hostname))+" is not a hostname; write a DNS name without a wildcard")
	case wellKnownCAs != "" && wellKnownCAs != gatewayv1.WellKnownCACertificatesSystem:
		return refuse("wellKnownCACertificates", problem.Quote(string(wellKnownCAs))+" is not supported; write System")
	case !hasExactlyOneCASource || len(validation.CACertificateRefs) > maxPolicyCAs:
		return refuse("caCertificateRefs", fmt.Sprintf("write either 1 to %d of them, or wellKnownCACertificates", maxPolicyCAs))
	case len(validation.SubjectAltNames) > maxPolicyNames:
		return refuse("subjectAltNames", fmt.Sprintf("there are too many; write at most %d", maxPolicyNames))
	}
	tls := model.BackendTLS{ServerName: model.HostName(name), SystemCA: usesSystemCAs}
	if len(validation.SubjectAltNames) == 0 { // Without subjectAltNames, the backend's certificate must be valid for the hostname.
		tls.DNSNames = []string{name}
	}
	for i, san := range validation.SubjectAltNames {
		dnsName, isDNSName := parseCertificateName(string(san.Hostname))
		switch {
		case san.Type == gatewayv1.HostnameSubjectAltNameType && isDNSName:
			tls.DNSNames = append(tls.DNSNames, dnsName)
		case san.Type == gatewayv1.URISubjectAltNameType && len(san.URI) <= maxURIBytes && absoluteURI.MatchString(string(san.URI)):
			tls.URIs = append(tls.URIs, string(san.URI))
		default:
			return refuse(fmt.Sprintf("subjectAltNames[%d]", i),
				"write type Hostname with a DNS name in hostname, or type URI with an absolute URI in uri")
		}
	}
	return tls, nil
}

func parseCertificateName(text string) (string, bool) {
	name, err := model.ParseHostName(text)
	_, parseAddrErr := netip.ParseAddr(text)
	isIP := parseAddrErr == nil
	return string(name), err == nil && name != "" && !isIP
}

// The policy is accepted if it applies to at least one of its targets.
func policyConditions(l *lookup, p *snapshot.BackendTLSPolicy) ([]metav1.Condition, []problem.Problem) {
	parsed := l.parseTLSPolicy(p)
	c := newClaim(KindBackendTLSPolicy, &p.Meta)
	var targetFaults []*fault
	for i, ref := range p.Spec.TargetRefs {
		if f := l.checkPolicyTarget(p, fmt.Sprintf("spec.targetRefs[%d]", i), ref); f != nil {
			targetFaults = append(targetFaults, withOriginalFieldNames(p, f))
		}
	}
	// If no target is usable, the policy has no effect at all, so a fault in its settings does not matter. The condition Accepted then shows
	// the first target's fault instead.
	notAccepted := parsed.acceptedFault
	if noTargetIsUsable := len(targetFaults) > 0 && len(targetFaults) == len(p.Spec.TargetRefs); noTargetIsUsable {
		notAccepted = targetFaults[0]
	} else {
		addProblems(c, parsed.acceptedFault)
	}
	addProblems(c, append(targetFaults, parsed.resolvedRefsFault)...)
	if len(p.Spec.Options) > 0 {
		c.Problems = append(c.Problems,
			c.Warning("spec.options", problem.DoubtfulInput, "headgate has no options and ignores these; remove them"))
	}
	return []metav1.Condition{
		conditionTrueUnless(&p.Meta, gatewayv1.PolicyConditionAccepted, notAccepted),
		conditionTrueUnless(&p.Meta, gatewayv1.BackendTLSPolicyConditionResolvedRefs, parsed.resolvedRefsFault),
	}, c.Problems
}

func (l *lookup) checkPolicyTarget(
	p *snapshot.BackendTLSPolicy, field string, ref gatewayv1.LocalPolicyTargetReferenceWithSectionName,
) *fault {
	if ref.Group != "" || ref.Kind != kindService {
		return newFault(field, gatewayv1.PolicyReasonInvalid, wrongKindMessage(ref.Group, ref.Kind, kindService))
	}
	if isCrossNamespace(p) {
		return newFault(field+".namespace", gatewayv1.PolicyReasonInvalid, "a Service of another namespace is not supported; create the policy "+
			"in the namespace of the Service; until it has one, the routes and Gateways of this namespace send nothing to it")
	}
	key := snapshot.Key{Namespace: p.Namespace, Name: safeName(ref.Name)}
	portName := string(valueOr(ref.SectionName, ""))
	service := l.service(key)
	if service == nil {
		message := fmt.Sprintf("there is no Service %s; create it, or name another one", key)
		return newFault(field, gatewayv1.PolicyReasonTargetNotFound, message).causedByMissing(kindService, key)
	}
	if portName != "" && !slices.ContainsFunc(service.Ports, func(port snapshot.ServicePort) bool { return port.Name == portName }) {
		return newFault(field, gatewayv1.PolicyReasonTargetNotFound,
			fmt.Sprintf("Service %s has no port named %s; write the name of a port in sectionName, or leave it out", key, problem.Quote(portName)))
	}
	if winner := l.oldestPolicy(key, portName); winner != p {
		return newFault(field, gatewayv1.PolicyReasonConflicted,
			fmt.Sprintf("the older BackendTLSPolicy %s has the same target; delete one of them", winner.Key))
	}
	return nil
}
