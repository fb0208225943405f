package doctor

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

// companionPolicy warns if headgate has the right to write Services without the admission policy that limits it to companions. kubectl
// apply leaves that state behind on an old cluster. The request is a dry run, so it creates nothing.
func (r *run) companionPolicy(ctx context.Context, client kubernetes.Interface) {
	if !r.Config.Reach.Companions {
		return
	}
	namespace := metav1.NamespaceDefault
	if len(r.Config.Namespaces) > 0 {
		namespace = r.Config.Namespaces[0]
	}
	_, err := client.CoreV1().Services(namespace).Create(ctx, &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{GenerateName: "headgate-check-"},
		Spec:       corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone},
	}, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
	if err == nil {
		r.warn("headgate bootstrap --companions installs the admission policy; it needs Kubernetes 1.30",
			"the credentials may create any Service, not only companions")
	}
}
