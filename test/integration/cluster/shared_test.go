package cluster

import (
	"errors"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// TestWithOneAPIServer runs many tests in sequence against one API server, because starting a server takes longer than most of them. A
// test may be listed here if it neither stops the server nor installs CRDs. It must use the admin kubeconfig or apply the shipped
// roles itself, because earlier tests change the roles.
func TestWithOneAPIServer(t *testing.T) {
	t.Parallel()
	c := apiserver.Start(t)
	for _, one := range []struct {
		name string
		run  func(*testing.T, *apiserver.Cluster)
	}{
		{"TheSnapshotFollowsTheCluster", theSnapshotFollowsTheCluster},
		{"RelistReadsEverythingOnceMore", relistReadsEverythingOnceMore},
		{"AKubeconfigThatAppearsLater", aKubeconfigThatAppearsLater},
		{"AReplacedKubeconfigIsTakenUp", aReplacedKubeconfigIsTakenUp},
		{"ARefusedReadIsTold", aRefusedReadIsTold},
		{"ARefusedWriteIsTold", aRefusedWriteIsTold},
		{"EventsOncePerTransition", eventsOncePerTransition},
		{"AnIngressThatIsNoLongerOurs", anIngressThatIsNoLongerOurs},
		{"TwoHosts", twoHosts},
		{"TheShippedRoles", theShippedRoles},
		{"NamedSecretsAreRead", namedSecretsAreRead},
		{"ALastingProblemIsSeenAgain", aLastingProblemIsSeenAgain},
		{"HostsAgreeOnIngressesWithoutAClass", hostsAgreeOnIngressesWithoutAClass},
		{"CompanionsAreMaintained", companionsAreMaintained},
		{"ASecondClusterIsOperated", aSecondClusterIsOperated},
	} {
		t.Run(one.name, func(t *testing.T) { one.run(t, c) })
		removeLeftovers(t, c)
	}
}

// removeLeftovers deletes the objects that would affect the next test. The previous test's namespaces are already being deleted, but
// that takes seconds, so their Ingresses and Secrets are deleted directly.
func removeLeftovers(t *testing.T, c *apiserver.Cluster) {
	t.Helper()
	ctx, now, all := t.Context(), metav1.DeleteOptions{}, metav1.ListOptions{}
	namespaces, err := c.Client.CoreV1().Namespaces().List(ctx, all)
	product.Must(t, err)
	err = errors.Join(c.Client.NetworkingV1().IngressClasses().DeleteCollection(ctx, now, all),
		c.Client.CoordinationV1().Leases("headgate-system").DeleteCollection(ctx, now, all))
	for _, n := range namespaces.Items {
		if n.DeletionTimestamp != nil {
			err = errors.Join(err, c.Client.NetworkingV1().Ingresses(n.Name).DeleteCollection(ctx, now, all),
				c.Client.CoreV1().Secrets(n.Name).DeleteCollection(ctx, now, all))
		}
	}
	product.Must(t, err)
}
