package doctor

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

const (
	maxSlices      = 500
	maxSampledPods = 8
)

// pod is an endpoint that should accept connections.
type pod struct {
	address netip.AddrPort
	node    string
	service string // namespace/name
}

func (r *checker) checkPods(ctx context.Context, client kubernetes.Interface) {
	r.area = "pods"
	reportedByDaemon := r.checkDaemonReachability(ctx)
	if reportedByDaemon {
		return
	}
	namespaces := r.Config.Namespaces
	if len(namespaces) == 0 {
		namespaces = []string{metav1.NamespaceAll}
	}
	var pods []pod
	for _, n := range namespaces {
		listCtx, cancel := context.WithTimeout(ctx, apiTimeout)
		list, err := client.DiscoveryV1().EndpointSlices(n).List(listCtx, metav1.ListOptions{Limit: maxSlices})
		cancel()
		if err != nil {
			r.warn("no pods are tested, because their addresses cannot be read: %v", err).fix(r.bootstrapCommand())
			return
		}
		for i := range list.Items {
			pods = append(pods, readyPods(&list.Items[i])...)
		}
	}
	if len(pods) > 0 {
		pods = r.podsToTestDirectly(ctx, client, pods)
		if len(pods) == 0 {
			return // podsToTestDirectly has added a line that says why.
		}
	}
	r.connectToPods(ctx, chooseSample(pods))
}

func readyPods(s *discoveryv1.EndpointSlice) []pod {
	portIndex := slices.IndexFunc(s.Ports, func(p discoveryv1.EndpointPort) bool {
		isTCP := p.Protocol == nil || *p.Protocol == "TCP"
		hasValidNumber := p.Port != nil && *p.Port > 0 && *p.Port <= 65535
		return isTCP && hasValidNumber
	})
	if portIndex < 0 {
		return nil
	}
	port := uint16(*s.Ports[portIndex].Port) // the range was checked above
	var list []pod
	for _, e := range s.Endpoints {
		isReady := e.Conditions.Ready == nil || *e.Conditions.Ready
		if !isReady || len(e.Addresses) == 0 {
			continue
		}
		a, err := netip.ParseAddr(e.Addresses[0])
		if err != nil || !a.IsGlobalUnicast() {
			continue
		}
		p := pod{address: netip.AddrPortFrom(a.Unmap(), port), service: s.Namespace + "/" + s.Labels[discoveryv1.LabelServiceName]}
		if e.NodeName != nil {
			p.node = *e.NodeName
		}
		list = append(list, p)
	}
	return list
}

func chooseSample(all []pod) []pod {
	var firstOfEachNode, rest []pod
	seenNodes := map[string]bool{}
	for _, p := range all {
		if seenNodes[p.node] {
			rest = append(rest, p)
			continue
		}
		seenNodes[p.node] = true
		firstOfEachNode = append(firstOfEachNode, p)
	}
	chosen := append(firstOfEachNode, rest...)
	return chosen[:min(len(chosen), maxSampledPods)]
}

func (r *checker) connectToPods(ctx context.Context, pods []pod) {
	if len(pods) == 0 {
		r.ok("there is no ready pod to try")
		return
	}
	errs := make([]error, len(pods))
	var connecting sync.WaitGroup
	for i, p := range pods {
		connecting.Go(func() { errs[i] = connectTo(ctx, p.address) })
	}
	connecting.Wait()
	var reached, unreachable []string
	for i, p := range pods {
		if errs[i] == nil {
			reached = append(reached, p.address.String())
			continue
		}
		unreachable = append(unreachable, fmt.Sprintf("%s of %s on node %s (%v)", p.address, p.service, p.node, errs[i]))
	}
	const fix = "route the pods' network to the nodes and open firewalls and NetworkPolicies to this host, " +
		"or give the Services the type NodePort"
	switch {
	case len(reached) == 0:
		r.fail("this host cannot reach any sampled pod: %s", strings.Join(unreachable, "; ")).fix(fix)
	case len(unreachable) > 0:
		r.warn("%d of %d sampled pods cannot be reached: %s", len(unreachable), len(pods), strings.Join(unreachable, "; ")).
			fix(fix + "; or check the health of the pods")
	default:
		r.ok("all %d sampled pods accept connections: %s", len(pods), strings.Join(reached, ", "))
	}
}
