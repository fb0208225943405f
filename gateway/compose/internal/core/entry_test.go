package core

import (
	"testing"

	"headgate/gateway/claim"
)

// A kind must disappear from the map with its last object. Result.Shadowed, the objects that another controller still owns, is such a
// map. The daemon treats a migration as finished, and stops filtering all Ingresses, only when that map is empty.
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
