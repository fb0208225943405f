package snapshot

import (
	"fmt"
	"slices"
	"testing"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// The gateway hosts record in an annotation of their Lease which Ingresses without a class they serve. A recently renewed Lease
// without that annotation belongs to an older release, which serves all of them. The last case has a malformed annotation.
func TestFromLease(t *testing.T) {
	now := time.Date(2026, 11, 29, 12, 0, 0, 0, time.UTC)
	web, api := Key{"shop", "web"}, Key{"shop", "api"}
	for name, c := range map[string]struct {
		annotations map[string]string
		renewed     time.Duration // the time since the Lease was renewed
		want        Classless
		hasWeb      bool
	}{
		"a former release runs":     {renewed: time.Second, want: Classless{All: true}, hasWeb: true},
		"a former release ran once": {renewed: 48 * time.Hour},
		"none":                      {renewed: time.Second, annotations: map[string]string{ClasslessAnnotation: ""}},
		"some": {
			annotations: map[string]string{ClasslessAnnotation: "shop/web shop/api"}, want: Classless{Served: []Key{api, web}}, hasWeb: true,
		},
		"what nobody of us has noted": {
			annotations: map[string]string{ClasslessAnnotation: "web /  shop/api\n"}, want: Classless{Served: []Key{{}, api}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			lease := &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Annotations: c.annotations}}
			lease.Spec.RenewTime = &metav1.MicroTime{Time: now.Add(-c.renewed)}
			got := FromLease(lease, now)
			if !got.Equal(&c.want) || got.Has(web) != c.hasWeb {
				t.Errorf("got %+v, has web %v; want %+v", got, got.Has(web), c.want)
			}
		})
	}
	if got := FromLease(&coordinationv1.Lease{}, now); got.All {
		t.Error("a Lease that was never held was attributed to an older release")
	}
	var none *Classless
	if none.Has(web) || !none.Equal(nil) || none.Equal(&Classless{}) || (&Classless{}).Equal(none) {
		t.Error("a nil record must contain nothing, and must differ from an empty record")
	}
}

// Only the full list of 20,000 keys exceeds the size limit of the annotation.
func TestClasslessTextRoundTrip(t *testing.T) {
	var keys []Key
	for i := range 20_000 {
		keys = append(keys, Key{"namespace", fmt.Sprintf("ingress-%05d", i)})
	}
	for _, n := range []int{0, 1, 2, len(keys)} {
		text, omitted := ClasslessText(keys[:n])
		if len(text) > maxClasslessBytes || (omitted > 0) != (n == len(keys)) {
			t.Errorf("%d keys: %d bytes, %d left", n, len(text), omitted)
		}
		got := FromLease(&coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Annotations: map[string]string{ClasslessAnnotation: text}}},
			time.Time{})
		if !slices.Equal(got.Served, keys[:n-omitted]) {
			t.Errorf("%d keys: %d are read again", n, len(got.Served))
		}
	}
}
