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

type parser struct {
	*claim.Claim
	reader *reader
	src    *snapshot.Ingress
	values annotations.Values
	// filters and settings come from the annotations, and are shared by all paths.
	filters  *claim.Filters
	settings *claim.Settings
	// hasInvalidRegexAnnotation is true if use-regex or rewrite-target is invalid, so that it is unknown whether the
	// paths are regular expressions.
	hasInvalidRegexAnnotation bool
	isCanary                  bool
	snippets                  *snippet.Result
	aliases                   map[model.HostName]bool
}

func (r *reader) newParser(src *snapshot.Ingress) *parser {
	in := &parser{reader: r, src: src, Claim: &claim.Claim{Kind: Kind, Meta: &src.Meta, Object: object{src, r.annotations.Prefix()}}}
	// A class that headgate.yaml lists can have its own annotation defaults and its own addresses.
	if class := r.listedClassOf(src); class != nil {
		in.reader = class.reader
		in.ListedClass = class.Name
		in.Shadow = class.Shadow
		in.LosesClientIP = class.LosesClientIP
		in.Class = class.hostClass()
	}
	return in
}

func (r *reader) parse(src *snapshot.Ingress) *claim.Claim {
	in := r.newParser(src)
	completeCanary := in.prepareCanary(in.reader.annotations)
	in.readFilters()
	in.requireClientIP()
	completeCanary()
	in.readForeign(foreign.Mapper{Mappings: r.Mappings, Objects: r.foreignObjects})
	in.Policies = append(in.Policies, edgepolicy.RefsFromAnnotations(in.Key(), src.Annotations)...)
	if src.PoliciesWrittenAsLabel {
		in.Policies = append(in.Policies, edgepolicy.MisplacedRef(in.Key(), "metadata.labels"))
	}
	in.readRules()
	in.readDefaultBackend()
	in.readAliases()
	in.readTLS()
	return in.Claim
}

func (r *reader) parseWithDraft(src *snapshot.Ingress) *claim.Claim {
	draft, hasDraft := src.Draft.(*snapshot.Ingress)
	if !hasDraft {
		return r.parse(src)
	}
	var c *claim.Claim
	if src.OnlyDraft() { // The manifest has never been valid, so there is no version to serve, and the claim stays empty.
		c = r.newParser(src).Claim
		c.InvalidReason = "its manifest has an error"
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
			if f.FailsClosed {
				in.FailClosedReason = cmp.Or(in.FailClosedReason, f.Message)
			}
			name := strings.TrimPrefix(f.Name, annotationReader.Prefix())
			if name == useRegex || name == rewriteTarget {
				in.hasInvalidRegexAnnotation = true
			}
		case annotations.Unknown, annotations.NoEffect, annotations.Defaulted:
			if !edgepolicy.Misspelled(f.Name) { // a misspelled policy annotation fails closed and is reported elsewhere
				in.addProblem(in.Warning(field, f.Kind.Reason(), f.Message))
			}
		}
	}
	in.checkBackendTLSSecret()
	in.IPAllowList = annotationReader.AllowListFor(&in.values)
	if ranges := in.values.SourceRanges; in.IPAllowList != nil && ranges != nil {
		// Allow and Whitelist hold the annotations allowlist-source-range and whitelist-source-range. If neither is set, IPAllowList was built
		// from a deny-list alone, and allows every client that is not on that list.
		in.OnlyDenyList = ranges.Allow == nil && ranges.Whitelist == nil
	}
	in.AccessFingerprint = annotationReader.AccessFingerprint(in.src.Annotations)
}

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
