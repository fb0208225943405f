// Package authenticate implements the EdgePolicy block "authenticate", which establishes the identity of the client. Each
// authentication method is a package below this one, and methods.go lists them.
package authenticate

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/filter/authenticate/apikey"
	"headgate/gateway/filter/authenticate/hmac"
	"headgate/gateway/filter/authenticate/oidc"
	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/model"
)

// maxMethods limits the list of methods in one block. One Secret holds about 12,000 API keys, so a policy with 100,000 keys needs nine
// apiKey methods, each with its own Secret.
const maxMethods = 16

// Kind returns the entry that registers this filter with the gateway.
func Kind() filter.Kind {
	return filter.Kind{
		Prototype: Filter{},               // identifies the Go type of the settings
		Access:    filter.Restricts,       // The filter is an access check.
		Module:    "authenticate.handler", // the Lua module that runs it
		// Changing these JSON fields does not change who is admitted. "heirs" is the JSON name of Entry.Inheritors.
		FieldsIrrelevantToAccess: []string{"heirs", "realm", "namespace"},
		Policy:                   filter.ReadsBlock("authenticate", readBlock),
		// API keys and identity providers are sent ("pushed") to the proxy once, and routes refer to them by name.
		Shared: []filter.Shared{apikey.Shared(), provider.Shared()},
		// The daemon discards the entries of Secrets that no filter needs. ReadsKey reports whether a method may need the entry with this key and
		// value.
		ReadsKey: func(key string, value []byte) bool {
			isKnownKey := hmac.ReadsKey(key) || oidc.ReadsKey(key) || provider.ReadsKey(key)
			return isKnownKey || apikey.MayBeKeys(value)
		},
	}
}

// Filter has one entry for each of the route's policies, from the most general to the most specific. A request must pass all entries.
type Filter struct {
	List []Entry `json:"list"`
}

// Entry is the authenticate block of one policy. A request passes if any of its methods succeeds.
type Entry struct {
	filter.Origin          // has the field Policy, the "namespace/name" of the policy
	Methods       []Method `json:"methods"`
	// Inheritors lists the more specific policies that have no authenticate block, and so use this entry's identity claims.
	//
	// The tag show:"plain" says that the list holds no secret. The tag stored:"no" sends the list to the proxy with each route, because it
	// differs between routes. The rest of a large entry is sent only once.
	Inheritors []string `json:"heirs,omitzero" show:"plain" stored:"no"`
}

// readBlock parses the block, such as [{jwt: …}, {apiKey: …}]. Each element of the list must set exactly one method.
//
// b collects the errors, and knows which field of the policy is being read, here spec.authenticate. b.At("[0]") moves to
// spec.authenticate[0]. The first argument of CheckMaxLength and Refuse names a field below that position, and "" means the position
// itself.
func readBlock(b *filter.Block, specs *[]Spec) {
	b.CheckMaxLength("", len(*specs), maxMethods)
	entry := Entry{Origin: b.Origin, Methods: make([]Method, len(*specs))}
	for i := range *specs {
		parseOneMethod(b.At("[%d]", i), &(*specs)[i], &entry.Methods[i])
	}
	b.Add(Filter{List: []Entry{entry}})
}

// parseOneMethod parses one element of the list into method.
//
// Spec and Method both have one field for each type of method, such as jwt or apiKey, and only one of these fields is set.
// methodAdapters returns an adapter for each type. An adapter does nothing if its field is not set, so the code in this file simply calls
// all of them.
func parseOneMethod(b *filter.Block, spec *Spec, method *Method) {
	var knownTypes, configuredTypes []string
	for _, adapter := range methodAdapters(spec, method) {
		knownTypes = append(knownTypes, adapter.name)
		isConfigured := adapter.read(b.At(".%s", adapter.name))
		if isConfigured {
			configuredTypes = append(configuredTypes, adapter.name)
		}
	}
	switch {
	case len(configuredTypes) == 0:
		b.Refuse("", "the entry has no method; write one of %s", strings.Join(knownTypes, ", "))
	case len(configuredTypes) > 1:
		b.Refuse("", "the entry has %s; write each as an entry of the list if one suffices, or in a policy of its own if all are needed",
			strings.Join(configuredTypes, " and "))
	}
}

func (Filter) Kind() string { return "authenticate" }

// MergeAfter implements filter.Merger. It appends this filter's entries to those of the earlier policies.
func (f Filter) MergeAfter(before []model.Filter) filter.Filter {
	earlier, _ := model.FilterOf[Filter](before)
	return Filter{List: slices.Concat(earlier.List, f.List)}
}

// Resolve looks up the Secrets and servers that the methods reference. It continues after an error, so that all Secrets are watched,
// and all problems are reported at once.
func (f Filter) Resolve(env *filter.Env) (filter.Filter, error) {
	var firstErr error
	f.List = slices.Clone(f.List) // Routes share filters, so work on copies of the lists.
	for i := range f.List {
		methods := slices.Clone(f.List[i].Methods)
		for j := range methods {
			for _, adapter := range methodAdapters(&Spec{}, &methods[j]) { // Only parsing needs the Spec.
				err := adapter.resolve(env)
				firstErr = cmp.Or(firstErr, err)
			}
		}
		f.List[i].Methods = methods
	}
	return f, firstErr
}

// Fit implements filter.Fitter. It lets each policy without an authenticate block inherit the identity claims of the nearest earlier
// policy that has one. For example, if a Gateway's policy has the login, a route's policy can allow only the group "admins".
//
// A policy can be referenced twice, but inherits only at its first position. Suppose that a Gateway has the policies company-login and
// admins-only, and a route adds own-login and then admins-only again. admins-only must still check the claims of company-login.
// Otherwise the route's author could satisfy it with a login of their own.
func (f Filter) Fit(env *filter.Env) (filter.Filter, error) {
	f.List = slices.Clone(f.List) // Routes share filters, so work on a copy.
	var nearestLogin *Entry       // the entry of the latest policy so far that has an authenticate block
	// Mentions lists the path's policies from the most general to the most specific, once for each reference.
	policies := env.Path.Filters.AttachedPolicies().Mentions
	for position, policy := range policies {
		entryIndex := slices.IndexFunc(f.List, func(e Entry) bool { return e.Policy == policy })
		if entryIndex >= 0 {
			nearestLogin = &f.List[entryIndex]
			continue
		}
		isFirstMention := slices.Index(policies, policy) == position
		if nearestLogin != nil && isFirstMention {
			// Clip makes append copy the list, which other routes may share.
			nearestLogin.Inheritors = append(slices.Clip(nearestLogin.Inheritors), policy)
		}
	}
	// Warn about a login that anyone can pass by creating an account at a public provider.
	for _, e := range f.List {
		e.warnIfPublic(env)
	}
	return f, nil
}

// SessionCheck says how the OIDC logins notice that the provider has deleted a user, for the policy's status.
// The mode is "" if there is no such login, and "Mixed" if the logins' modes differ.
func (f Filter) SessionCheck() (mode, message string) {
	var messages []string
	for _, e := range f.List {
		for _, m := range e.Methods {
			if m.OIDC == nil || !m.OIDC.Inputs.Discovered { // The mode is unknown until the provider's discovery document is fetched.
				continue
			}
			loginMode, loginMessage := m.OIDC.SessionCheck()
			if mode == "" || mode == loginMode {
				mode = loginMode
			} else {
				mode = "Mixed"
			}
			messages = append(messages, loginMessage)
		}
	}
	return mode, strings.Join(slices.Compact(messages), ". ")
}

// ReadsBody implements filter.BodyReader. The request body must be buffered if an HMAC signature over it is verified.
func (f Filter) ReadsBody() bool { return f.hasMethod(func(m Method) bool { return m.HMAC != nil }) }

// HashesPasswords implements filter.PasswordHasher. With basic authentication, nginx needs a thread for the slow password hashes.
func (f Filter) HashesPasswords() bool {
	return f.hasMethod(func(m Method) bool { return m.Basic != nil })
}

// HasLogin reports whether a method gives browsers a session cookie.
func (f Filter) HasLogin() bool { return f.hasMethod(func(m Method) bool { return m.OIDC != nil }) }

func (f Filter) hasMethod(wanted func(Method) bool) bool {
	return slices.ContainsFunc(f.List, func(e Entry) bool { return slices.ContainsFunc(e.Methods, wanted) })
}

// Describe lists the filter's settings for display to users.
func (f Filter) Describe() (settings filter.Settings) {
	for _, e := range f.List {
		settings = settings.AddComputed("policies that read the claims of "+e.Policy, strings.Join(e.Inheritors, ", "))
		for i := range e.Methods {
			for _, adapter := range methodAdapters(&Spec{}, &e.Methods[i]) {
				for _, s := range adapter.describe() {
					s.Name = fmt.Sprintf("authenticate[%d].%s.%s of %s", i, adapter.name, s.Name, e.Policy)
					settings = append(settings, s)
				}
			}
		}
	}
	return settings
}
