package testconformance

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"path"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// endpointWaiter wraps the transport that the Gateway API conformance suite uses for the API server. It delays the creation of a
// TCPRoute or UDPRoute with weighted backends until each of their Services has a ready endpoint.
//
// This prevents a race. The suite's tests for these routes wait only for the pods, and then make all their attempts without a pause.
// On a single machine, the attempts can be used up while the EndpointSlice controller is still in its backoff of one second.
type endpointWaiter struct {
	next   http.RoundTripper
	client kubernetes.Interface
}

func (e endpointWaiter) RoundTrip(r *http.Request) (*http.Response, error) {
	if resource := path.Base(r.URL.Path); r.Method == http.MethodPost && (resource == "tcproutes" || resource == "udproutes") {
		if err := e.awaitBackends(r); err != nil {
			return nil, err
		}
	}
	return e.next.RoundTrip(r)
}

func (e endpointWaiter) awaitBackends(r *http.Request) error {
	body, err := r.GetBody()
	if err != nil {
		return err
	}
	var route gatewayv1.TCPRoute // a UDPRoute has the same fields
	if err := json.NewDecoder(body).Decode(&route); err != nil {
		return err
	}
	for _, rule := range route.Spec.Rules {
		if len(rule.BackendRefs) < 2 { // weights matter only with several backends
			continue
		}
		for _, backend := range rule.BackendRefs {
			err := wait.PollUntilContextCancel(r.Context(), 50*time.Millisecond, true, e.hasReadyEndpoint(route.Namespace, string(backend.Name)))
			if err != nil {
				return fmt.Errorf("wait for an endpoint of Service %s: %w", backend.Name, err)
			}
		}
	}
	return nil
}

func (e endpointWaiter) hasReadyEndpoint(namespace, service string) wait.ConditionWithContextFunc {
	return func(ctx context.Context) (bool, error) {
		list, err := e.client.DiscoveryV1().EndpointSlices(namespace).List(ctx,
			metav1.ListOptions{LabelSelector: discoveryv1.LabelServiceName + "=" + service})
		if err != nil {
			return false, err
		}
		for _, slice := range list.Items {
			for _, endpoint := range slice.Endpoints {
				if ready := endpoint.Conditions.Ready; ready != nil && *ready {
					return true, nil
				}
			}
		}
		return false, nil
	}
}
