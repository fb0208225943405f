package ingress

import (
	"cmp"
	"fmt"
	"maps"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/foreign"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/snippet"
)

// parser translates one version of an Ingress into a claim: the hosts and paths that it asks headgate to serve, and its problems.
type parser struct {
	*claim.Claim
	reader *reader // holds the gateway's configuration for Ingresses
	src    *snapshot.Ingress
	values annotations.Values
	// filters and settings come from the annotations, and are shared by all paths.
	filters  *claim.Filters
	settings *claim.Settings
	// hasInvalidRegexAnnotation is true if use-regex or rewrite-target is invalid, so that it is unknown whether the
	// paths are regular expressions.
	hasInvalidRegexAnnotation bool
	isCanary                  bool
	// snippets holds the translated nginx snippet annotations, or nil.
	snippets *snippet.Result
	// aliases is the set of alias names that have been added to any host.
	aliases map[model.HostName]bool
}

func (r *reader) newParser(src *snapshot.Ingress) *parser {
	p := &parser{reader: r, src: src, Claim: &claim.Claim{Kind: Kind, Meta: &src.Meta, Object: object{src, r.annotations.Prefix()}}}
	// A class that headgate.yaml lists can have its own annotation defaults and its own addresses.
	if class := r.listedClassOf(src); class != nil {
		p.reader = class.reader
		p.ListedClass = class.Name
		p.Shadow = class.Shadow               // Another controller still owns the class.
		p.LosesClientIP = class.LosesClientIP // A proxy in front of headgate hides the client IP.
		p.Class = class.hostClass()           // "" unless the class has its own addresses
	}
	return p
}

func (r *reader) parse(src *snapshot.Ingress) *claim.Claim {
	p := r.newParser(src)
	// A canary Ingress inherits most annotations from its main Ingress, so prepareCanary removes its own from p.src. completeCanary marks the
	// claim as a canary, and must run after the remaining annotations are read. For any other Ingress, both do nothing.
	completeCanary := p.prepareCanary(p.reader.annotations)
	p.readFilters()     // calls readAnnotations, and turns the result into filters and settings
	p.requireClientIP() // fails closed if an IP restriction cannot work
	completeCanary()
	// Fail closed if the Ingress has access control annotations of other ingress controllers, such as Traefik, unless a mapping in
	// headgate.yaml replaces them by a policy.
	p.readForeign(foreign.Mapper{Mappings: r.Mappings, Objects: r.foreignObjects})
	p.Policies = append(p.Policies, edgepolicy.RefsFromAnnotations(p.Key(), src.Annotations)...)
	if src.PoliciesWrittenAsLabel { // the policy annotation was written as a label by mistake
		p.Policies = append(p.Policies, edgepolicy.MisplacedRef(p.Key(), "metadata.labels"))
	}
	p.readRules()
	p.readDefaultBackend()
	p.readAliases()
	p.readTLS()
	return p.Claim
}

// parseWithDraft parses an Ingress whose manifest file may have a mistake. If so, src is the last good version, which is served, and
// src.Draft is the readable part of the edited version. The draft's claim goes into the field Newest of the result. It is never served. It
// is only used to find paths that must fail closed, such as a path to which the edit adds a login.
func (r *reader) parseWithDraft(src *snapshot.Ingress) *claim.Claim {
	draft, has := src.Draft.(*snapshot.Ingress)
	if !has {
		return r.parse(src)
	}
	// Start with an empty claim that is marked invalid. It remains if the manifest has never been valid (OnlyDraft), so that there is no
	// version to serve.
	c := r.newParser(src).Claim
	c.InvalidReason = "its manifest has a mistake"
	if !src.OnlyDraft() {
		c = r.parse(src)
	}
	if !hasClass(draft) { // The mistake may have removed the class, so give a copy of the draft the class of the served version.
		draft = new(*draft)
		draft.Spec.IngressClassName = src.Spec.IngressClassName
		draft.Annotations = maps.Collect(maps.All(draft.Annotations)) // Unlike maps.Clone, this copy is never nil.
		draft.Annotations[annotations.IngressClass] = src.Annotations[annotations.IngressClass]
	}
	c.Newest = r.parse(draft)
	return c
}

func (in *parser) addProblem(p problem.Problem) { in.Problems = append(in.Problems, p) }

// readAnnotations parses the annotations into in.values, reports their mistakes, and records their access control in the claim.
func (in *parser) readAnnotations(reader *annotations.Reader) {
	// A canary gets the configured defaults through its main Ingress, so read its annotations without defaults. It is recognized by in.src,
	// which prepareCanary has replaced by a copy of the original Ingress.
	if in.src != ingressOf(in.Claim) {
		reader = reader.WithDefaults(annotations.Defaults{})
	}
	var faults []annotations.Fault
	in.values, faults = reader.Read(in.src.Annotations)
	for _, f := range faults {
		field := annotations.Field(f.Name)
		switch f.Kind {
		case annotations.Invalid:
			in.rejectAnnotation(field, f.Message)
			if f.FailsClosed { // the annotation controls access, so the paths fail closed
				in.FailClosedReason = cmp.Or(in.FailClosedReason, f.Message)
			}
			name := strings.TrimPrefix(f.Name, reader.Prefix())
			if name == useRegex || name == rewriteTarget {
				in.hasInvalidRegexAnnotation = true
			}
		// These kinds are only warnings: the name is unknown, the annotation has no effect, or a bad value was replaced by the default.
		case annotations.Unknown, annotations.NoEffect, annotations.Defaulted:
			if !edgepolicy.Misspelled(f.Name) { // a misspelled policy annotation fails closed and is reported elsewhere
				in.addProblem(in.Warning(field, f.Kind.Reason(), f.Message))
			}
		}
	}
	in.checkBackendTLSSecret()
	in.IPAllowList = reader.AllowListFor(&in.values) // the allowed client IPs, or nil for all
	if ranges := in.values.SourceRanges; in.IPAllowList != nil && ranges != nil {
		// Allow and Whitelist hold the annotations allowlist-source-range and whitelist-source-range. If neither is set, IPAllowList comes from a
		// deny-list alone, and so still admits unknown clients.
		in.OnlyDenyList = ranges.Allow == nil && ranges.Whitelist == nil
	}
	in.AccessFingerprint = reader.AccessFingerprint(in.src.Annotations) // shows whether an edit has changed the access checks
}

// rejectAnnotation reports an invalid annotation, which prevents this version of the Ingress from being served.
func (in *parser) rejectAnnotation(field, message string) {
	in.addProblem(in.Problem(field, problem.InvalidAnnotation, message))
	in.InvalidReason = cmp.Or(in.InvalidReason, message)
}

// checkBackendTLSSecret rejects a proxy-ssl-secret in another namespace, so that an Ingress cannot use another tenant's private key.
func (in *parser) checkBackendTLSSecret() {
	backendTLS := in.values.PeerTLS
	if backendTLS == nil || backendTLS.SecretNamespace == "" || backendTLS.SecretNamespace == in.src.Namespace {
		return
	}
	setting := in.Object.Setting("proxy-ssl-secret")
	in.rejectAnnotation(setting.Field, fmt.Sprintf(
		"%s: Secret %s/%s is of another namespace; copy it into namespace %s and write its name here",
		setting.Title, backendTLS.SecretNamespace, backendTLS.Secret, in.src.Namespace))
}
