package kubestatus

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"headgate/gateway/ipam"
	"headgate/gateway/snapshot"
)

const serviceStatusForbiddenAdvice = "may not patch services/status, so new Services of type LoadBalancer get no address: " +
	"run headgate bootstrap"

// serviceStatus is the status that a Service should have, and does not have yet.
type serviceStatus struct {
	service      *snapshot.Service
	addresses    []netip.Addr
	directReturn []netip.Addr // those of addresses that use direct server return
	// ports has the ports of each address, if those are the hosts' own addresses.
	ports map[netip.Addr][]corev1.PortStatus
}

func (s serviceStatus) entries() (entries []corev1.LoadBalancerIngress) {
	for _, a := range s.addresses {
		// Prefer the mode Proxy. With VIP, kube-proxy treats the address as local to each node. Traffic from pods then bypasses the gateway,
		// and with IPVS, nodes drop packets that come from that address.
		mode := corev1.LoadBalancerIPModeProxy
		if slices.Contains(s.directReturn, a) {
			mode = corev1.LoadBalancerIPModeVIP
		}
		entries = append(entries, corev1.LoadBalancerIngress{IP: a.String(), IPMode: &mode, Ports: s.ports[a]})
	}
	return entries
}

func findLoadBalancer(s *snapshot.Snapshot, key snapshot.Key) *snapshot.Service {
	serviceKind, _ := snapshot.KindNamed("Service")
	if service, found := serviceKind.Find(s, key).(*snapshot.Service); found && service.LoadBalancer != nil {
		return service
	}
	return nil
}

// outdatedStatusesInPools lists the Services whose status lacks their allocated addresses, or has the wrong ipMode. It never clears a
// status, because the API server does that when a Service changes its type.
func outdatedStatusesInPools(d *Desired) (outdated []serviceStatus) {
	for _, allocation := range d.AddressAllocations {
		if allocation.Owner.Kind != "Service" || len(allocation.Assigned) == 0 {
			continue
		}
		want := serviceStatus{
			service: findLoadBalancer(d.Snapshot, allocation.Owner.Key), addresses: ipam.IPsOf(allocation.Assigned),
			directReturn: d.DirectReturnAddresses[allocation.Owner.Key],
		}
		if want.service != nil && !statusIsCurrent(want.service.LoadBalancer.Status, want.addresses, want.directReturn) {
			outdated = append(outdated, want)
		}
	}
	return outdated
}

// serviceJobs returns a write for each LoadBalancer Service whose status is outdated. next is when it must be called again because of a
// backoff, or zero. The caller must hold w.mu.
func (w *Writer) serviceJobs(d *Desired, tracker *writeTracker, now time.Time) (jobs []job, next time.Time) {
	tracker.mu.Lock()
	defer tracker.mu.Unlock()
	needsWrite := map[string]bool{} // by Service UID
	// Right after a write, the snapshot still shows the old status, and the write must not be repeated. So the tracker remembers, by UID, the
	// resourceVersion that was patched. unseenWrites collects the entries that are still needed, and replaces the tracker's map at the end.
	unseenWrites := map[string]string{}
	inPools := outdatedStatusesInPools(d)
	for _, want := range slices.Concat(inPools, w.outdatedStatusesOnHosts(d, inPools)) {
		service := want.service
		if tracker.patchedServiceVersions[service.UID] == service.ResourceVersion {
			unseenWrites[service.UID] = service.ResourceVersion
			continue
		}
		needsWrite[service.UID] = true
		if due := w.nextWriteTime(service, want.addresses, want.directReturn); due.After(now) {
			next = earlier(next, due)
			continue
		}
		jobs = append(jobs, job{
			name: "assign " + service.UID, forbiddenAdvice: serviceStatusForbiddenAdvice,
			do: func(ctx context.Context) error { return w.writeServiceStatus(ctx, want, tracker) },
		})
	}
	tracker.patchedServiceVersions = unseenWrites
	nextExpiry := w.expireRewriteRecords(needsWrite, now)
	return jobs, earlier(next, nextExpiry)
}

// statusIsCurrent reports whether a Service's status has these addresses with the right ipModes. The addresses in directReturn must have
// the mode VIP. The others should have the mode Proxy, but that is enforced only in a status that headgate has written.
func statusIsCurrent(status snapshot.AddressStatus, addresses, directReturn []netip.Addr) bool {
	// Carried means that the Service has moved here from another cluster. status then shows its addresses from the old cluster, which have not
	// been written to this one yet.
	if status.Carried || status.PortsOnHosts != "" {
		return false
	}
	if !slices.Equal(sortedCopy(addresses), sortedCopy(status.Addresses)) {
		return false
	}
	if status.LacksIPMode { // The API server is too old to store modes.
		return true
	}
	vipModeMissing := slices.ContainsFunc(directReturn, func(a netip.Addr) bool { return !slices.Contains(status.VIPModeAddresses, a) })
	vipModeLeftOver := status.WrittenByHeadgate && len(directReturn) != len(status.VIPModeAddresses)
	return !vipModeMissing && !vipModeLeftOver
}

func sortedCopy(addresses []netip.Addr) []netip.Addr {
	return slices.SortedFunc(slices.Values(addresses), netip.Addr.Compare)
}

// writeServiceStatus patches the addresses into a Service's status. It fails with a conflict if the Service has changed since the
// snapshot, so it never overwrites a faster controller.
func (w *Writer) writeServiceStatus(ctx context.Context, want serviceStatus, tracker *writeTracker) error {
	if err := waitForRateLimit(ctx, w.statusLimiter); err != nil {
		return err
	}
	service, addresses, directReturn := want.service, want.addresses, want.directReturn
	status := map[string]any{"loadBalancer": map[string]any{"ingress": want.entries()}} // null clears the list
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]string{"uid": service.UID, "resourceVersion": service.ResourceVersion}, "status": status,
	})
	if err != nil {
		return fmt.Errorf("encoding the status of Service %s: %w", service.Key, err)
	}
	_, err = w.config.Client().CoreV1().Services(service.Namespace).
		Patch(ctx, service.Name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: fieldManager}, "status")
	switch {
	case err == nil:
		w.recordServiceWrite(service.UID, addresses, directReturn)
		w.log.Info("addresses assigned", "service", service.String(), "addresses", addresses, "directReturn", directReturn)
	case !apierrors.IsNotFound(err): // If the Service has been deleted, there is nothing to retry.
		return fmt.Errorf("writing the status of Service %s: %w", service.Key, err)
	}
	tracker.mu.Lock()
	defer tracker.mu.Unlock()
	tracker.patchedServiceVersions[service.UID] = service.ResourceVersion
	return nil
}
