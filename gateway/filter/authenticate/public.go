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

// warnIfPublic warns about an OIDC login that admits everyone on the Internet: anyone can get an account at its provider,
// and no allow block restricts the users. This is checked for each route, because the allow block may be in another
// of the route's policies that inherits this entry's identity claims.
//
// An Entry is the authenticate block of the EdgePolicy e.Policy, and e.Inheritors names those other policies. env describes the route.
func (e Entry) warnIfPublic(env *filter.Env) {
	publicIndex := slices.IndexFunc(e.Methods, func(m Method) bool { return m.OIDC != nil && catalog.IsPublic(m.OIDC.Issuer) })
	if publicIndex < 0 {
		return
	}
	// rules.List has the allow blocks of all policies of the route.
	rules, _ := model.FilterOf[allow.Filter](env.Path.Filters.AttachedPolicies().Filters)
	for _, block := range rules.List {
		if block.Policy == e.Policy || slices.Contains(e.Inheritors, block.Policy) {
			return
		}
	}
	// env.Claim stands for the route's Kubernetes object, and has nothing to do with identity claims.
	const wholeObject = "" // instead of the path of a field
	env.Report(env.Claim.Warning(wholeObject, problem.DoubtfulInput, fmt.Sprintf(
		"EdgePolicy %s admits everyone who has an account at %s, and anyone can create one; "+
			`add an allow block to the policy, such as allow: [{claims: {email: ["*@example.com"]}}]`,
		e.Policy, e.Methods[publicIndex].OIDC.Issuer)))
}
