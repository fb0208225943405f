package compose

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file reads each EdgePolicy and resolves its references, once for all its users. attach.go gives the result to their paths.

// edgePolicies are the policies of the snapshot, and who names them.
type edgePolicies struct {
	byKey map[snapshot.Key]*resolvedPolicy
	// users also has the keys of policies that do not exist.
	users map[snapshot.Key]map[*entry]struct{}
	// targets has edgepolicy.Policy.Closes by namespace and name. It is empty unless somebody has written targetRefs.
	targets map[string]map[string][]snapshot.PolicyTarget
	// sizes are those of the values that policies share, by namespace and name.
	sizes map[string]map[string]int64
	// unread says why the cluster's policies cannot be read, or is "".
	unread   string
	statuses []*edgepolicy.Status
	stale    map[snapshot.Key]struct{} // statuses
}

// resolvedPolicy is a policy with its Secrets, ConfigMaps and URLs.
type resolvedPolicy struct {
	newest *edgepolicy.Policy
	status edgepolicy.Status
	// noRoom closes the policy unless it is the zero value.
	noRoom problem.Problem
	// blocks are those of status.Served.
	blocks []edgepolicy.Block
	// shared and clients are pushed for the routes that use the policy. out has all else that it needs.
	shared  map[string]*model.Shared
	clients map[model.ClientsID]*model.Clients
	out     *hostOutput
	// providers are among shared. They are fetched while no route uses the policy, too, so that its status says whether it will work.
	providers map[string]*model.Shared
}

// strength assumes the strictest check for a policy that cannot be served, which is nil.
func (p *resolvedPolicy) strength() claim.Strength {
	if p == nil {
		return claim.Selects
	}
	return p.status.Served.Strength
}

// sameForUsers reports whether the paths of its users would come out the same. Both may be nil.
func (p *resolvedPolicy) sameForUsers(o *resolvedPolicy) bool {
	if p == nil || o == nil {
		return p == o
	}
	return p.status.Served == o.status.Served && slices.Equal(p.newest.ShareWith, o.newest.ShareWith) && reflect.DeepEqual(p.blocks, o.blocks)
}

// policyMark begins the name of a policy's unit. No namespace has it.
const policyMark = "#"

func policyUnit(key snapshot.Key) unit { return unit{object: objectName(policyMark + key.String())} }

// policy returns the key of the policy that a unit stands for, if it does.
func (u unit) policy() (snapshot.Key, bool) {
	text, is := strings.CutPrefix(string(u.object), policyMark)
	namespace, name, _ := strings.Cut(text, "/")
	return snapshot.Key{Namespace: namespace, Name: name}, is
}

// markPolicy has a policy resolved again in the next build.
func (in *inputs) markPolicy(key snapshot.Key) { store(&in.dirtyPolicies, key, struct{}{}) }

// markPolicies does so for all.
func (b *Builder) markPolicies() {
	for key := range b.policies.byKey {
		b.inputs.markPolicy(key)
	}
}

// takePolicies marks the policies that differ from those of the last snapshot.
func (b *Builder) takePolicies(s *snapshot.Snapshot) {
	snapshot.EachChange(b.inputs.last.EdgePolicies, s.EdgePolicies, keyOfPolicy, func(key snapshot.Key, _, _ *snapshot.EdgePolicy) { b.inputs.markPolicy(key) })
	if len(b.policies.byKey) == 0 { // what was remembered over a restart may be gone
		for key := range b.memory.policies {
			b.inputs.markPolicy(key)
		}
	}
	b.takeTargetedParents(s)
	unread := ""
	for _, u := range s.Unread {
		if u.Kind == snapshot.KindEdgePolicy {
			unread = u.Message
		}
	}
	if unread != b.policies.unread {
		b.policies.unread = unread
		for _, users := range b.policies.users {
			maps.Copy(b.inputs.unsettled, users)
		}
	}
}

func keyOfPolicy(o *snapshot.EdgePolicy) snapshot.Key { return o.Key }

// resolvePolicies resolves the policies that a change reaches, and has their users settled again if that makes a difference.
func (b *Builder) resolvePolicies() {
	if len(b.policies.byKey) > 0 {
		b.eachReader(func(u unit) {
			if key, is := u.policy(); is {
				b.inputs.markPolicy(key)
			}
		})
	}
	var namespaces map[string]struct{}
	for key := range b.inputs.dirtyPolicies {
		store(&namespaces, key.Namespace, struct{}{})
		last, u := b.policies.byKey[key], policyUnit(key)
		next, problems := b.resolvePolicy(key, last)
		b.setTargets(key, next)
		var out *hostOutput
		if delete(b.policies.byKey, key); next != nil {
			out = next.out
			store(&b.policies.byKey, key, next)
			b.use(u, out)
			b.providers.use(next.providers)
		}
		if last != nil {
			b.unuse(u, last.out, out)
			b.providers.unuse(last.providers)
		}
		if !next.sameForUsers(last) {
			maps.Copy(b.inputs.unsettled, b.policies.users[key])
		}
		store(&b.policies.stale, key, struct{}{})
		b.notes.set("policy", key.String(), problems)
	}
	b.inputs.dirtyPolicies = nil
	for namespace := range namespaces {
		b.sharePolicies(namespace)
	}
}

// resolvePolicy returns nil for a policy that does not exist.
func (b *Builder) resolvePolicy(key snapshot.Key, last *resolvedPolicy) (*resolvedPolicy, []problem.Problem) {
	list := b.inputs.last.EdgePolicies
	at, found := slices.BinarySearchFunc(list, key, (*snapshot.EdgePolicy).Compare)
	if !found {
		delete(b.memory.policies, key)
		return nil, nil
	}
	p := &resolvedPolicy{status: edgepolicy.Status{Object: list[at]}}
	if last != nil {
		p.noRoom = last.noRoom // until sharePolicies
	}
	if last != nil && last.newest.EdgePolicy == list[at] {
		p.newest = last.newest
	} else {
		p.newest = edgepolicy.Read(list[at], all.Kinds())
	}
	p.status.Served = b.choosePolicyVersion(p.newest)
	outcome := problem.PolicyClosed
	if p.status.Served != nil {
		outcome = problem.LastGoodPolicyServed
	}
	problems := slices.Clone(p.newest.Problems)
	updateErrors(problems, func(p problem.Problem) problem.Problem { return p.Until(outcome) })
	p.status.Invalid = firstError(problems)

	h := &hostBuild{Builder: b, dialect: policyDialect{}, shares: map[upstreamRef]shared{}}
	if p.status.Served != nil {
		h.resolveBlocks(p)
	}
	p.status.Unresolved = firstError(h.problems)
	p.shared, p.clients, h.shared, h.clients = h.shared, h.clients, nil, nil
	p.noteProviders(h.problems)
	p.out = new(h.output(&model.Host{}))
	return p, append(problems, h.problems...)
}

// choosePolicyVersion returns nil if no version can be served.
func (b *Builder) choosePolicyVersion(newest *edgepolicy.Policy) *edgepolicy.Policy {
	switch last := b.memory.policies[newest.Key]; {
	case !newest.Invalid:
		b.memory.policies[newest.Key] = newest
		return newest
	case last != nil && last.UID == newest.UID && last.StandsInFor(newest):
		return last
	}
	return nil
}

// resolveBlocks closes the policy if a check cannot be resolved, and leaves out any other such block. It goes on after an error, so
// that all named objects are watched and reported.
func (h *hostBuild) resolveBlocks(p *resolvedPolicy) {
	v := &version{Claim: &claim.Claim{Kind: snapshot.KindEdgePolicy, Meta: &p.newest.Meta, Object: policyDialect{}}}
	env := h.env(&candidate{entry: &entry{parsed: v, served: v}, version: v, path: &claim.Path{Filters: &claim.Filters{}, Settings: &claim.Settings{}}}, nil)
	env.Path = nil
	closed := false
	for _, block := range p.status.Served.Blocks {
		reported := len(h.problems)
		filters, err := resolveAll(env, block.Filters)
		if err == nil {
			p.blocks = append(p.blocks, edgepolicy.Block{Name: block.Name, Check: block.Check, Filters: filters})
			continue
		}
		if firstError(h.problems[reported:]).Reason == "" {
			h.problems = append(h.problems, v.Problem("spec."+block.Name, problem.InvalidPolicy, err.Error()))
		}
		updateErrors(h.problems[reported:], func(p problem.Problem) problem.Problem {
			if block.Check {
				return p.Until(problem.PolicyClosed)
			}
			return p.UntilThen(problem.LeftOut, "the routes of the policy are served without "+block.Name)
		})
		closed = closed || block.Check
	}
	if closed {
		p.status.Served, p.blocks = nil, nil
	}
}

func resolveAll(env *filter.Env, asked []filter.Filter) (resolved []filter.Filter, first error) {
	for _, f := range asked {
		if resolver, is := f.(filter.Resolver); is {
			var err error
			f, err = resolver.Resolve(env)
			first = cmp.Or(first, err)
		}
		if f != nil && first == nil {
			resolved = append(resolved, filter.StoreIfLarge(env, f))
		}
	}
	return resolved, first
}

// updateErrors replaces, in place, each problem that is not a warning.
func updateErrors(problems []problem.Problem, update func(problem.Problem) problem.Problem) {
	for i, p := range problems {
		if !p.Warning {
			problems[i] = update(p)
		}
	}
}

// firstError returns the zero value if there are only warnings.
func firstError(problems []problem.Problem) problem.Problem {
	if at := slices.IndexFunc(problems, func(p problem.Problem) bool { return !p.Warning }); at >= 0 {
		return problems[at]
	}
	return problem.Problem{}
}

// setUser replaces the policies that an entry is a user of.
func (p *edgePolicies) setUser(e *entry, keys []snapshot.Key) {
	for _, key := range e.policies {
		if delete(p.users[key], e); len(p.users[key]) == 0 {
			delete(p.users, key)
		}
		store(&p.stale, key, struct{}{})
	}
	for _, key := range keys {
		if p.users[key] == nil {
			store(&p.users, key, map[*entry]struct{}{})
		}
		p.users[key][e] = struct{}{}
		store(&p.stale, key, struct{}{})
	}
	e.policies = keys
}

// sortedStatuses gives Result.Policies.
func (p *edgePolicies) sortedStatuses() []*edgepolicy.Status {
	changes := map[snapshot.Key]*edgepolicy.Status{}
	for key := range p.stale {
		var last, next *edgepolicy.Status
		if at, found := slices.BinarySearchFunc(p.statuses, key, func(s *edgepolicy.Status, key snapshot.Key) int { return s.Object.Compare(key) }); found {
			last = p.statuses[at]
		}
		if resolved := p.byKey[key]; resolved != nil {
			next = new(resolved.status)
			if next.Users = len(p.users[key]); resolved.noRoom.Reason != "" {
				next.Served, next.Unresolved = nil, resolved.noRoom
			}
		}
		if last != next && (last == nil || next == nil || *last != *next) {
			changes[key] = next
		}
	}
	p.stale = nil
	if p.statuses = merge(p.statuses, changes, func(s *edgepolicy.Status) snapshot.Key { return s.Object.Key }); len(p.statuses) == 0 {
		p.statuses = nil
	}
	return p.statuses
}

// keptPolicies lists the last good versions that have a successor.
func (b *Builder) keptPolicies() (kept []*snapshot.EdgePolicy) {
	for key, last := range b.memory.policies {
		if now := b.policies.byKey[key]; now == nil || now.newest != last {
			kept = append(kept, last.EdgePolicy)
		}
	}
	return snapshot.SortedBy(kept, keyOfPolicy)
}

func (b *Builder) rememberPolicies(kept []*snapshot.EdgePolicy) {
	for _, object := range kept {
		if p := edgepolicy.Read(object, all.Kinds()); !p.Invalid {
			b.memory.policies[p.Key] = p
		}
	}
}

// policyDialect is the dialect and the claim.Object of a policy, which has neither hosts nor paths.
type policyDialect struct{}

func (policyDialect) finish(*candidate, *model.Route) string { return "" }
func (policyDialect) servedName() model.HostName             { return model.AnyHost }
func (policyDialect) hasName(model.HostName) bool            { return false }
func (policyDialect) Plural() string                         { return "EdgePolicies" }
func (policyDialect) RulesField() string                     { return "spec" }
func (policyDialect) TLSFields(int) claim.TLSFields          { return claim.TLSFields{} }

func (policyDialect) PathFields(claim.Position) claim.PathFields {
	return claim.PathFields{Whole: "spec", Match: "spec", Service: "spec", Port: "spec"}
}

func (policyDialect) Setting(name string) claim.Setting {
	return claim.Setting{Name: name, Title: name, Field: "spec"}
}
