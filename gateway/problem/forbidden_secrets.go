package problem

import (
	"fmt"
	"slices"

	"headgate/gateway/snapshot"
)

// ForbiddenSecret returns the message about a Secret in a namespace that has no grant.
func ForbiddenSecret(grants *snapshot.SecretGrants, secret snapshot.Key) string {
	return fmt.Sprintf("headgate may not read Secret %s, and treats it as missing; to grant all Secrets of that namespace, run `%s`",
		SecretName(secret), snapshot.GrantSecretsCommand(grants.Account, secret.Namespace))
}

// ExplainForbiddenSecrets rewords the problems about missing Secrets that headgate may not read, because creating such a Secret would
// not help. Their reasons and effects stay the same. It does not modify its argument, and grants may be nil.
func ExplainForbiddenSecrets(problems []Problem, grants *snapshot.SecretGrants) []Problem {
	isForbidden := func(p Problem) bool { return p.Missing.Kind == "Secret" && grants.Forbids(p.Missing.Key.Namespace) }
	if grants == nil || !slices.ContainsFunc(problems, isForbidden) {
		return problems
	}
	problems = slices.Clone(problems)
	for i, p := range problems {
		if isForbidden(p) {
			problems[i].Message = ForbiddenSecret(grants, p.Missing.Key) + p.Consequence
		}
	}
	slices.SortFunc(problems, Compare)
	return slices.Compact(problems) // the hosts of one Ingress that share a Secret now have the same message
}
