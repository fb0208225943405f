package kubewatch

import (
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"headgate/gateway/snapshot"
)

func TestCachedObjectsNameTheirLastFieldManagers(t *testing.T) {
	at := func(second int64) *metav1.Time { return &metav1.Time{Time: time.Unix(second, 0)} }
	route := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute"}}
	for name, object := range map[string]metav1.Object{"Ingress": &networkingv1.Ingress{}, "HTTPRoute": route} {
		object.SetName("web")
		object.SetManagedFields([]metav1.ManagedFieldsEntry{
			{Manager: "argo", Time: at(20)},
			{Manager: "helm", Time: at(10)},
			{Manager: "headgate", Subresource: "status", Time: at(30)},
			{Manager: "kubectl", Time: at(20)},
			{Manager: "undated"},
		})
		kind, _ := snapshot.KindNamed(name)
		cached, err := newObjectCache().transform(kind)(object)
		if err != nil {
			t.Fatal(err)
		}
		if got := cached.(*cachedObject).value.Metadata().LastWrite; got != (snapshot.Write{Manager: "argo,kubectl", Unix: 20}) {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
