package authenticate

import (
	"fmt"
	"slices"

	"headgate/gateway/filter"
	"headgate/gateway/filter/allow"
	"headgate/gateway/filter/authenticate/oidc/catalog"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// warnIfPublic warns about an OIDC login that admits everyone on the Internet. That is the case if anyone can get an account at its
// provider, and no allow block restricts the users.
//
// The entry e is the authenticate block of the EdgePolicy e.Policy. The allow block may be in that policy, or in one of e.Inheritors. Those
// are the route's other policies that rely on this login, because they have no authenticate block of their own. The check therefore depends
// on the route, which env describes.
func (e Entry) warnIfPublic(env *filter.Env) {
	publicIndex := slices.IndexFunc(e.Methods, func(m Method) bool { return m.OIDC != nil && catalog.IsPublic(m.OIDC.Issuer) })
	if publicIndex < 0 {
		return
	}
	// rules.List has the allow blocks of all policies of the route.
	rules, _ := model.FilterOf[allow.Filter](env.Path.Filters.AttachedPolicies().Filters)
	for _, block := range rules.List {
		if block.Policy == e.Policy || slices.Contains(e.Inheritors, block.Policy) {
			return // This allow block restricts the users of the login.
		}
	}
	// env.Claim stands for the route's Kubernetes object, and has nothing to do with identity claims.
	const wholeObject = "" // instead of the path of a field
	env.Report(env.Claim.Warning(wholeObject, problem.DoubtfulInput, fmt.Sprintf(
		"EdgePolicy %s admits everyone who has an account at %s, and anyone can create one; "+
			`add an allow block to the policy, such as allow: [{claims: {email: ["*@example.com"]}}]`,
		e.Policy, e.Methods[publicIndex].OIDC.Issuer)))
}
