package explain

import (
	"fmt"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/test/kit/growth"
)

func TestUnservedIngressesOfALargeHostAreFoundInLinearTime(t *testing.T) {
	growth.ExpectLinear(t, 16_000, func(size int) func() {
		var e explainer
		e.Request.Host = "shop.test"
		e.Snapshot = &snapshot.Snapshot{}
		var keys []snapshot.Key
		for i := range size {
			in := &snapshot.Ingress{}
			in.Key = snapshot.Key{Namespace: "shop", Name: fmt.Sprintf("app%05d", i)}
			in.Spec.Rules = []networkingv1.IngressRule{{Host: e.Request.Host}}
			e.Snapshot.Ingresses, keys = append(e.Snapshot.Ingresses, in), append(keys, in.Key)
		}
		e.Result = &compose.Result{ServedObjects: map[string][]snapshot.Key{"Ingress": keys[1:]}}
		return func() {
			if e.hintAtUnservedIngresses(); len(e.Hints) != 1 {
				t.Errorf("got %d hints, want one for the first Ingress", len(e.Hints))
			}
		}
	})
}
