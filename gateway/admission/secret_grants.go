package admission

import (
	"context"
	"slices"

	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// explainMissingGrant names the missing grant in the problems about the Secrets of a namespace. The snapshot knows a namespace as
// forbidden only once a stored object references one of its Secrets, which is too late for the review of the first such object.
func (v *Validator) explainMissingGrant(
	ctx context.Context, result *compose.Result, grants *snapshot.SecretGrants, namespace string,
) *compose.Result {
	if grants == nil || grants.Forbids(namespace) || v.config.ForbidsSecrets == nil {
		return result
	}
	missesSecret := func(p problem.Problem) bool {
		return p.Missing.Kind == "Secret" && p.Missing.Key.Namespace == namespace
	}
	if !slices.ContainsFunc(result.Problems, missesSecret) || !v.config.ForbidsSecrets(ctx, namespace) {
		return result
	}
	explained := *result
	explained.Problems = problem.ExplainForbiddenSecrets(result.Problems,
		&snapshot.SecretGrants{Account: grants.Account, Forbidden: []string{namespace}})
	return &explained
}
