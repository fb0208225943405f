package rented

import (
	"errors"
	"fmt"
	"net"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/test/kit/product"
)

func (l *lab) testServices(t *testing.T) {
	for _, s := range l.servers() {
		for _, network := range []string{"tcp", "udp"} {
			if r := l.awaitPod(t, network, s.public+":2222"); r.Peer != s.inTunnel {
				t.Errorf("over %s through %s, the pod saw %s", network, s.Name, r.Peer)
			}
		}
	}

	// Another program has port 2300 on edge1's management address, and port 2301 on all addresses of both servers.
	l.edge1.startHAProxy(t, managementIP+":2300,:2301")
	l.edge2.startHAProxy(t, ":2301")
	for name, port := range map[string]int{"half-taken": 2300, "taken": 2301} {
		l.api.Apply(t, fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: %s}, spec: {type: LoadBalancer,
  loadBalancerClass: headgate.io/load-balancer, selector: {app: web}, ports: [{port: %d, targetPort: 2222}]}}`, name, port))
	}
	l.addService(t, "younger", 2222, "", "")
	l.addService(t, "internal", 2302, `service.beta.kubernetes.io/azure-load-balancer-internal: "true"`, "")
	l.addService(t, "with-pool", 2303, "metallb.io/address-pool: lan", "")
	l.addService(t, "with-address", 2304, "", "loadBalancerIP: 192.168.1.200")
	l.addService(t, "for-others", 2305, "", "loadBalancerSourceRanges: [198.18.0.0/24]")
	l.addService(t, "for-the-client", 2306, "", "loadBalancerSourceRanges: ["+clientIP+"/32]")

	// Once the last Service works, the hosts have seen all others.
	for _, s := range l.servers() {
		l.awaitPod(t, "tcp", s.public+":2306")
		l.awaitPod(t, "udp", s.public+":2306")
	}
	l.awaitPod(t, "tcp", l.edge2.public+":2300")
	await(t, func() error {
		errs := []error{l.expectStatus(t, serviceNamed("half-taken"), l.edge2), l.expectStatus(t, serviceNamed("for-others"), l.servers()...)}
		for _, name := range []string{"taken", "younger", "internal", "with-pool", "with-address"} {
			errs = append(errs, l.expectStatus(t, serviceNamed(name)), l.expectWarning(t, name))
		}
		return errors.Join(errs...)
	})

	closed := []string{managementIP + ":2222", l.edge1.public + ":2300"}
	for _, s := range l.servers() {
		for port := 2301; port <= 2305; port++ {
			closed = append(closed, net.JoinHostPort(s.public, fmt.Sprint(port)))
		}
	}
	results := make(chan error)
	for _, address := range closed {
		for _, network := range []string{"tcp", "udp"} {
			go func() {
				if _, err := l.send(t, network, address, 10); err == nil {
					results <- fmt.Errorf("%s://%s leads to a pod", network, address)
					return
				}
				results <- nil
			}()
		}
	}
	for range 2 * len(closed) {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
	l.workstation.run(t, "kubectl -n shop delete service half-taken taken younger internal with-pool with-address for-others for-the-client")
}

func (l *lab) awaitPod(t *testing.T, network, address string) (r reply) {
	t.Helper()
	await(t, func() (err error) {
		r, err = l.send(t, network, address, 10)
		return err
	})
	return r
}

func (l *lab) expectWarning(t *testing.T, object string) error {
	events, err := l.api.Client.CoreV1().Events("shop").List(t.Context(),
		metav1.ListOptions{FieldSelector: "type=Warning,involvedObject.name=" + object})
	if err == nil && len(events.Items) == 0 {
		return fmt.Errorf("no Event says why %s has no address", object)
	}
	return err
}

// The pod's MTU is 1450 and the tunnel's 1420, so full segments pass only if their size was negotiated down.
func (l *lab) testUploadWithoutICMP(t *testing.T) {
	shell(t, l.client, `ip route flush cache
		nft 'add table ip deaf; add chain ip deaf in { type filter hook input priority 0; }; add rule ip deaf in ip protocol icmp drop'`)
	t.Cleanup(func() { shell(t, l.client, "nft delete table ip deaf") })
	for _, s := range l.servers() {
		l.awaitPod(t, "tcp", s.public+":2222")
		_, err := l.send(t, "tcp", s.public+":2222", 200_000)
		product.Must(t, err)
	}
}
