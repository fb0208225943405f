package cluster

import (
	"errors"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// TestWithOneAPIServer runs, in turn, the cases that neither stop the server nor install kinds, and that use full rights or apply
// the shipped roles first. A start costs more than most of them.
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

// removeLeftovers deletes what the next case would see. The namespaces of a case take seconds to go.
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
