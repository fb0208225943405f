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

// parser translates one version of an Ingress into a claim. A claim lists the hosts and paths that the Ingress asks headgate to serve, and
// the problems of the Ingress. In the code, a parser is named "in", after the Ingress that it parses.
type parser struct {
	// Claim is the result. All capitalized fields, such as in.Problems and in.Policies, belong to it.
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
	in := &parser{reader: r, src: src, Claim: &claim.Claim{Kind: Kind, Meta: &src.Meta, Object: object{src, r.annotations.Prefix()}}}
	// A class that headgate.yaml lists can have its own annotation defaults and its own addresses.
	if class := r.listedClassOf(src); class != nil {
		in.reader = class.reader
		in.ListedClass = class.Name
		in.Shadow = class.Shadow               // Another controller still owns the class.
		in.LosesClientIP = class.LosesClientIP // A proxy in front of headgate hides the client IP.
		in.Class = class.hostClass()           // "" unless the class has its own addresses
	}
	return in
}

func (r *reader) parse(src *snapshot.Ingress) *claim.Claim {
	in := r.newParser(src)
	// A canary Ingress takes a share of the requests of a main Ingress, and inherits most annotations from that Ingress. It is parsed in three
	// steps. For an Ingress that is not a canary, the first and the last step do nothing.
	//  1. prepareCanary replaces in.src with a copy that lacks the annotations which a canary inherits.
	//  2. readFilters reads the remaining annotations.
	//  3. completeCanary marks the claim as a canary.
	completeCanary := in.prepareCanary(in.reader.annotations)
	in.readFilters()     // calls readAnnotations, and turns the result into filters and settings
	in.requireClientIP() // fails closed if an IP restriction cannot work
	completeCanary()
	// Fail closed if the Ingress has access control annotations of other ingress controllers, such as Traefik, unless a mapping in
	// headgate.yaml replaces them by a policy.
	in.readForeign(foreign.Mapper{Mappings: r.Mappings, Objects: r.foreignObjects})
	in.Policies = append(in.Policies, edgepolicy.RefsFromAnnotations(in.Key(), src.Annotations)...)
	if src.PoliciesWrittenAsLabel { // the policy annotation was written as a label by mistake
		in.Policies = append(in.Policies, edgepolicy.MisplacedRef(in.Key(), "metadata.labels"))
	}
	in.readRules()
	in.readDefaultBackend()
	in.readAliases()
	in.readTLS()
	return in.Claim
}

// parseWithDraft is like parse, but also handles an Ingress whose manifest file was edited and has a mistake. Such an Ingress has two
// versions:
//   - src is the last good version. Its claim is the result, and is served.
//   - src.Draft is the readable part of the edited version. Its claim goes into the result's field Newest, and is never served.
//
// The draft shows which paths must fail closed. For example, if the broken edit adds a login to /admin, headgate must not keep serving
// /admin without a login.
func (r *reader) parseWithDraft(src *snapshot.Ingress) *claim.Claim {
	draft, hasDraft := src.Draft.(*snapshot.Ingress)
	if !hasDraft {
		return r.parse(src)
	}
	var c *claim.Claim
	if src.OnlyDraft() { // The manifest has never been valid, so there is no version to serve, and the claim stays empty.
		c = r.newParser(src).Claim
		c.InvalidReason = "its manifest has a mistake"
	} else {
		c = r.parse(src)
	}
	if !hasClass(draft) { // The mistake may have removed the class, so give the draft the class of the served version.
		draft = new(*draft) // a copy, because the snapshot must not be modified
		draft.Spec.IngressClassName = src.Spec.IngressClassName
		draft.Annotations = maps.Collect(maps.All(draft.Annotations)) // Unlike maps.Clone, this copy is never nil.
		draft.Annotations[annotations.IngressClass] = src.Annotations[annotations.IngressClass]
	}
	c.Newest = r.parse(draft)
	return c
}

func (in *parser) addProblem(p problem.Problem) { in.Problems = append(in.Problems, p) }

// readAnnotations parses the annotations into in.values, reports their mistakes, and records their access control in the claim.
func (in *parser) readAnnotations(annotationReader *annotations.Reader) {
	// Only for a canary does in.src differ from the original Ingress, because prepareCanary has replaced it with a copy.
	isCanaryCopy := in.src != ingressOf(in.Claim)
	if isCanaryCopy { // A canary inherits the configured defaults from its main Ingress, so read its annotations without defaults.
		annotationReader = annotationReader.WithDefaults(annotations.Defaults{})
	}
	var faults []annotations.Fault
	in.values, faults = annotationReader.Read(in.src.Annotations)
	for _, f := range faults {
		field := annotations.Field(f.Name)
		switch f.Kind {
		case annotations.Invalid:
			in.rejectAnnotation(field, f.Message)
			if f.FailsClosed { // the annotation controls access, so the paths fail closed
				in.FailClosedReason = cmp.Or(in.FailClosedReason, f.Message)
			}
			name := strings.TrimPrefix(f.Name, annotationReader.Prefix())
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
	in.IPAllowList = annotationReader.AllowListFor(&in.values) // the allowed client IPs, or nil for all
	if ranges := in.values.SourceRanges; in.IPAllowList != nil && ranges != nil {
		// Allow and Whitelist hold the annotations allowlist-source-range and whitelist-source-range. If neither is set, IPAllowList was built
		// from a deny-list alone, and allows every client that is not on that list.
		in.OnlyDenyList = ranges.Allow == nil && ranges.Whitelist == nil
	}
	in.AccessFingerprint = annotationReader.AccessFingerprint(in.src.Annotations) // shows whether an edit has changed the access checks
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
