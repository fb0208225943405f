package snapshot

import (
	"fmt"
	"slices"
	"testing"

	coordinationv1 "k8s.io/api/coordination/v1"
)

// The edge hosts record which Ingresses without a class they serve, in an annotation of their Lease.
func TestFromLease(t *testing.T) {
	web, api := Key{"shop", "web"}, Key{"shop", "api"}
	for name, c := range map[string]struct {
		annotations map[string]string
		want        Classless
		hasWeb      bool
	}{
		"no annotation":    {},
		"empty annotation": {annotations: map[string]string{ClasslessAnnotation: ""}},
		"two Ingresses": {
			annotations: map[string]string{ClasslessAnnotation: "shop/web shop/api"}, want: Classless{Served: []Key{api, web}}, hasWeb: true,
		},
		"malformed annotation": { // "web" has no namespace and is skipped; "/" becomes an empty key
			annotations: map[string]string{ClasslessAnnotation: "web /  shop/api\n"}, want: Classless{Served: []Key{{}, api}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			lease := &coordinationv1.Lease{Annotations: c.annotations}
			got := FromLease(lease)
			if !got.Equal(&c.want) {
				t.Errorf("got %+v, want %+v", got, c.want)
			}
			if got.Has(web) != c.hasWeb {
				t.Errorf("Has(shop/web) = %v, want %v", got.Has(web), c.hasWeb)
			}
		})
	}
	var none *Classless
	if none.Has(web) {
		t.Error("a nil record must contain nothing")
	}
	if !none.Equal(nil) {
		t.Error("a nil record must equal nil")
	}
	empty := &Classless{}
	if none.Equal(empty) || empty.Equal(none) {
		t.Error("a nil record must differ from an empty record")
	}
}

// ClasslessText writes the keys as the value of the annotation, and omits those that exceed its size limit. Of the lists here, only the
// full list of 20,000 keys does so.
func TestClasslessTextRoundTrip(t *testing.T) {
	var keys []Key
	for i := range 20_000 {
		keys = append(keys, Key{"namespace", fmt.Sprintf("ingress-%05d", i)})
	}
	for _, n := range []int{0, 1, 2, len(keys)} {
		text, omitted := ClasslessText(keys[:n])
		if len(text) > maxClasslessBytes {
			t.Errorf("%d keys: %d bytes, want at most %d", n, len(text), maxClasslessBytes)
		}
		truncated := omitted > 0
		wantTruncated := n == len(keys)
		if truncated != wantTruncated {
			t.Errorf("%d keys: %d were omitted, want omissions only from the full list", n, omitted)
		}
		lease := &coordinationv1.Lease{Annotations: map[string]string{ClasslessAnnotation: text}}
		got := FromLease(lease)
		if !slices.Equal(got.Served, keys[:n-omitted]) {
			t.Errorf("%d keys: %d were read back, want the first %d", n, len(got.Served), n-omitted)
		}
	}
}
