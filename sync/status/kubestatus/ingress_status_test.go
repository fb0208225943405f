package kubestatus

import (
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/client-go/kubernetes"

	"headgate/gateway/snapshot"
)

// While no Ingress and no published address changes, ingressStatusJobs must return early. The test detects that by the absence of
// allocations.
func TestIngressesAreComparedOnlyAfterAChange(t *testing.T) {
	w, err := New(Config{Client: func() kubernetes.Interface { return nil }, Addresses: []string{"192.0.2.1"}})
	if err != nil {
		t.Fatal(err)
	}
	web := &snapshot.Ingress{
		Namespace: "shop", Name: "web", UID: "u1", ResourceVersion: "1",
		StatusAddresses: []networkingv1.IngressLoadBalancerIngress{{IP: "192.0.2.1"}},
	}
	desired := Desired{Snapshot: &snapshot.Snapshot{Ingresses: []*snapshot.Ingress{web}}, ServedIngresses: []snapshot.Key{web.Key}}
	tracker := newWriteTracker()
	w.Update(desired)
	if jobs := w.ingressStatusJobs(&desired, tracker); len(jobs) != 0 {
		t.Fatalf("%d writes for a correct status", len(jobs))
	}

	w.Update(desired) // the Ingresses are unchanged, as when only an endpoint has changed
	if n := testing.AllocsPerRun(100, func() { w.ingressStatusJobs(&desired, tracker) }); n != 0 {
		t.Errorf("%v allocations although no Ingress has changed", n)
	}

	if err := w.Publish(Publishing{Addresses: []string{"192.0.2.2"}}); err != nil {
		t.Fatal(err)
	}
	if jobs := w.ingressStatusJobs(&desired, tracker); len(jobs) != 1 {
		t.Errorf("%d writes after the address has changed, want 1", len(jobs))
	}
}
