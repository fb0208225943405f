package doctor

import (
	"fmt"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// checkPolicyTargets checks the setting "policies", which applies EdgePolicies to named objects such as Service/shop/admin. It warns
// about each target that does not exist, because a misspelled name leaves the intended object unprotected.
func (r *checker) checkPolicyTargets() {
	for i, policy := range r.Config.Policies {
		for _, targetName := range policy.Targets {
			target := claim.ParseTarget(targetName).Object
			kind, isKnownKind := snapshot.KindNamed(target.Kind)
			isMissing := isKnownKind && kind.Find(r.objects, target.Key) == nil
			if isMissing {
				fix := fmt.Sprintf("correct policies[%d].targets, unless the object is still to be created", i)
				r.warn("the target %s does not exist, so the entry in policies does not protect it", targetName).fix(fix)
			}
		}
	}
}
