package problem

import (
	"fmt"
	"slices"

	"headgate/gateway/snapshot"
)

// ForbiddenSecret returns the error message for a Secret in a namespace where headgate has no RBAC permission to read Secrets.
func ForbiddenSecret(grants *snapshot.SecretGrants, secret snapshot.Key) string {
	return fmt.Sprintf("headgate may not read Secret %s, and treats it as missing; to grant all Secrets of that namespace, run `%s`",
		SecretName(secret), snapshot.GrantSecretsCommand(grants.Account, secret.Namespace))
}

// ExplainForbiddenSecrets replaces the message "Secret is missing" if headgate lacks the permission to read that Secret, because
// creating the Secret would not help. Reasons and effects stay the same. The input slice is not modified, and grants may be nil.
func ExplainForbiddenSecrets(problems []Problem, grants *snapshot.SecretGrants) []Problem {
	// No object references the default certificate, so its Secret reports itself as missing. It is granted by name, not by namespace.
	isDefaultCertificate := func(p Problem) bool { return p.Missing.Kind == "Secret" && p.Object.Kind == "Secret" }
	mayBeForbidden := func(p Problem) bool {
		return isDefaultCertificate(p) || p.Missing.Kind == "Secret" && grants.Forbids(p.Missing.Key.Namespace)
	}
	if grants == nil || !slices.ContainsFunc(problems, mayBeForbidden) {
		return problems
	}
	problems = slices.Clone(problems)
	for i, p := range problems {
		switch {
		case isDefaultCertificate(p):
			problems[i].Message = fmt.Sprintf("Secret %s is missing, or headgate may not read it; a generated certificate is the default; "+
				"to grant only this Secret, run `headgate bootstrap --config headgate.yaml` with a copy of this host's file",
				SecretName(p.Missing.Key))
		case mayBeForbidden(p):
			problems[i].Message = ForbiddenSecret(grants, p.Missing.Key) + p.Consequence
		}
	}
	slices.SortFunc(problems, Compare)
	return slices.Compact(problems) // Hosts of an Ingress that share a Secret now have identical problems.
}
