// Package edgepolicy reads EdgePolicies and the references to them, and combines the policies of a route
// (docs/design/0030-policies.md). Each block belongs to a package below gateway/filter. It does no I/O.
package edgepolicy

import (
	"encoding/json"
	"path"
	"reflect"
	"regexp"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Frame holds the fields of spec that are no blocks.
type Frame struct {
	ShareWith []string     `json:"shareWith" doc:"The other namespaces whose objects may name the policy. A * stands for any characters."`
	Except    []Exception  `json:"except" doc:"Requests that the checks of this policy let through. A request must match all fields of one entry."`
	Delegate  []Delegation `json:"delegate" doc:"Gives the paths of hosts to namespaces. A match outside the paths of its namespace is not served. Hosts without an entry are free."`
}

// Policy is one version of an EdgePolicy, as far as it can be read without other objects. It is never changed once it is made.
type Policy struct {
	*snapshot.EdgePolicy
	Frame
	// Exceptions is Frame.Except as it is pushed. ExemptNetworks are the lists of client IPs that those entries name.
	Exceptions     []filter.Exception
	ExemptNetworks []*model.Clients
	// Blocks are in the order of the kinds of filters.
	Blocks   []Block
	Problems []problem.Problem
	// Invalid is set if this version cannot be served.
	Invalid bool
	// guards identifies the checks as they are written, valid or not. unknown is set if a mistake may hide another one.
	guards  string
	unknown bool
	// Strength is that of the strongest check.
	Strength claim.Strength
	// Closes lists the objects that the policy targets in the way of other products, with a field such as targetRefs. That is not
	// supported, but the author believes them to be protected, so they fail closed.
	Closes []snapshot.PolicyTarget
}

// Block is one feature of a policy.
type Block struct {
	Name string
	// Check is set if it keeps clients out.
	Check   bool
	Filters []filter.Filter
}

// Read reads a policy with the blocks of the kinds, which are all.Kinds outside of tests.
func Read(object *snapshot.EdgePolicy, kinds []filter.Kind) *Policy {
	p := &Policy{EdgePolicy: object}
	frame := filter.NewBlock(&object.Meta, "spec")
	parsed, _ := filter.ParseJSON(object.Spec) // what is not JSON is no mapping either
	spec, _ := parsed.(map[string]any)
	var names []string
	guards := map[string]any{}
	for _, f := range filter.SpecFields(reflect.TypeFor[Frame]()) {
		if names = append(names, f.Name); has(spec, f.Name) {
			guards[f.Name] = spec[f.Name]
		}
	}
	frame.Decode("", guards, &p.Frame)
	p.checkFrame(frame)
	refuseEmptyTexts(frame, spec["except"])
	for i := range kinds {
		kind := &kinds[i]
		if name := kind.Policy.Name; name != "" {
			if names = append(names, name); has(spec, name) {
				p.readBlock(kind, spec[name])
				if kind.Access != filter.Open {
					guards[name] = spec[name]
				}
			}
		}
	}
	empty := len(spec) == 0
	targets := filter.NewBlock(&object.Meta, "spec")
	refuseTargets(targets, spec)
	frame.RefuseUnknown(spec, names)
	switch {
	case empty:
		frame.Unknown = true
		frame.Refuse("", "the policy is empty; write a mapping with a block such as authenticate or cache, indented below spec")
	case len(p.Except) > 0 && !p.Checks() && !frame.Invalid:
		frame.Warn(".except", "the policy has no check, and except lifts only those of its own policy; move it to the policy that has the check")
	}
	p.take(frame.Outcome)
	p.checkObject()
	mayRestrict := p.Checks() || len(p.Delegate) > 0 || p.unknown
	p.take(targets.Outcome)
	if mayRestrict && p.unknown {
		p.Closes = object.AllTargets()
	}
	text, _ := json.Marshal(guards) // it was read from JSON
	p.guards = filter.Hash(text)
	return p
}

func has(spec map[string]any, name string) bool {
	_, found := spec[name]
	return found
}

// refuseTargets takes out of spec the fields by which the policies of other products attach.
func refuseTargets(b *filter.Block, spec map[string]any) {
	for _, name := range []string{"targetRef", "targetRefs", "targetSelectors"} {
		if has(spec, name) {
			b.Unknown = true
			b.Refuse("."+name, "a policy has no targets; remove the field, and name the policy in the annotation %s of the Ingress, route or Gateway", snapshot.PoliciesAnnotation)
			delete(spec, name)
		}
	}
}

func (p *Policy) readBlock(kind *filter.Kind, written any) {
	b := filter.NewBlock(&p.Meta, "spec."+kind.Policy.Name)
	check := kind.Access != filter.Open
	if check {
		b.Origin.Except = p.Exceptions
	}
	kind.Policy.Read(b, written)
	p.Strength = max(p.Strength, strengthOf(kind, b))
	p.Blocks = append(p.Blocks, Block{kind.Policy.Name, check, b.Filters})
	p.take(b.Outcome)
}

func strengthOf(kind *filter.Kind, b *filter.Block) claim.Strength {
	switch {
	case kind.Access == filter.Open:
		return claim.Unchecked
	case kind.AdmitsAll:
		return claim.Limits
	case b.AdmitsStrangers:
		return claim.Bans
	}
	return claim.Selects
}

func (p *Policy) take(o *filter.Outcome) {
	p.Problems = append(p.Problems, o.Problems...)
	p.Invalid = p.Invalid || o.Invalid
	p.unknown = p.unknown || o.Unknown
}

// checkObject finds the mistakes outside of spec. Each may hide a check.
func (p *Policy) checkObject() {
	b := filter.NewBlock(&p.Meta, "")
	for _, field := range p.Misplaced {
		b.Refuse("", "the field %s is unknown beside spec; indent it below spec, or remove it", problem.Quote(field))
	}
	if p.Draft != nil {
		b.Refuse("", "the policy cannot be used: %s", snapshot.HasDraft)
	}
	b.Unknown = b.Invalid
	p.take(b.Outcome)
}

func (p *Policy) checkFrame(b *filter.Block) {
	checkNamespaces(b.At(".shareWith"), p.ShareWith)
	readDelegations(b, p.Delegate)
	b.AtMost(".except", len(p.Except), maxExceptions)
	for i, exception := range p.Except {
		p.readException(b.At(".except[%d]", i), exception)
	}
}

func checkNamespaces(b *filter.Block, patterns []string) {
	b.AtMost("", len(patterns), maxNamespaces)
	for i, pattern := range patterns {
		if !IsNamespacePattern(pattern) {
			b.At("[%d]", i).Refuse("", `%s is not a namespace; write a name, or a pattern such as "team-*"`, problem.Quote(pattern))
		}
	}
}

// Checks reports whether the policy has a block that keeps clients out.
func (p *Policy) Checks() bool {
	return slices.ContainsFunc(p.Blocks, func(b Block) bool { return b.Check })
}

// StandsInFor reports whether p may be served in place of a newer, invalid version: the edit has touched neither a check nor who may use it or serve its paths.
func (p *Policy) StandsInFor(newer *Policy) bool { return !newer.unknown && p.guards == newer.guards }

// SharedWith reports whether the objects of a namespace may name the policy.
func (p *Policy) SharedWith(namespace string) bool {
	return namespace == p.Namespace || matchesAny(p.ShareWith, namespace)
}

var namespacePattern = regexp.MustCompile(`^[a-z0-9*-]{1,63}$`)

// IsNamespacePattern reports whether a text is the name of a namespace, in which "*" may stand for any characters.
func IsNamespacePattern(text string) bool { return namespacePattern.MatchString(text) }

func matchesAny(patterns []string, namespace string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		matches, _ := path.Match(pattern, namespace) // a wrong pattern matches nothing
		return matches
	})
}

// ChecksClientIP reports whether the client IP decides whom the policy admits.
func (p *Policy) ChecksClientIP() bool {
	return len(p.ExemptNetworks) > 0 || slices.ContainsFunc(p.Blocks, func(b Block) bool { return b.Name == "clients" })
}
