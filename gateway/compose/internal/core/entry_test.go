package core

import (
	"testing"

	"headgate/gateway/claim"
)

// The daemon takes an empty Result.Shadowed as the sign that a migration is over, and then stops filtering all Ingresses.
func TestAKindWithoutObjectsIsNotListed(t *testing.T) {
	var keys servedKeys
	key := claim.Key{Kind: "Ingress"}
	keys.Set(key, true)
	before := keys.Sorted()
	keys.Set(key, false)
	if after := keys.Sorted(); len(before["Ingress"]) != 1 || len(after) != 0 {
		t.Errorf("with the Ingress: %v; without it: %v", before, after)
	}
}
