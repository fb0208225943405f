package kubewatch

import (
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"headgate/gateway/snapshot"
)

// lastWriteOf returns the newest entry of managedFields that does not concern the status. Their times have whole seconds, so it names all
// managers of that second. It is zero for the built-in kinds other than Ingress, whose changes are not logged.
func lastWriteOf(object metav1.Object) (last snapshot.Write) {
	consider := func(manager, subresource string, at time.Time) {
		switch {
		case subresource != "" || at.Unix() < last.Unix:
		case at.Unix() > last.Unix:
			last = snapshot.Write{Manager: manager, Unix: at.Unix()}
		case manager != last.Manager:
			last.Manager += "," + manager
		}
	}
	switch o := object.(type) {
	case *networkingv1.Ingress:
		for _, entry := range o.ManagedFields {
			if entry.Time != nil {
				consider(entry.Manager, entry.Subresource, entry.Time.Time)
			}
		}
	case *unstructured.Unstructured:
		// GetManagedFields would also convert each manager's tree of fields, which is larger than the spec.
		field, _, _ := unstructured.NestedFieldNoCopy(o.Object, "metadata", "managedFields")
		entries, _ := field.([]any)
		for _, item := range entries {
			entry, _ := item.(map[string]any)
			manager, _ := entry["manager"].(string)
			subresource, _ := entry["subresource"].(string)
			text, _ := entry["time"].(string)
			if at, err := time.Parse(time.RFC3339, text); err == nil {
				consider(manager, subresource, at)
			}
		}
	}
	return last
}
