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

const serviceStatusDenied = "may not patch services/status, so new Services of type LoadBalancer get no address: run headgate rbac | kubectl apply -f -"

// serviceJobs writes the addresses and modes that are not in the status yet. Nothing is ever withdrawn: the API server clears the status of a
// Service that stops being a load balancer.
// next is when a write that is held back is due, or zero. It is called with w.mu held.
func (w *Writer) serviceJobs(d *Desired, t *tries, now time.Time) (jobs []job, next time.Time) {
	kind, _ := snapshot.KindNamed("Service")
	t.mu.Lock()
	defer t.mu.Unlock()
	lacking := map[string]bool{}
	patched := map[string]string{}
	for _, lease := range d.Leases {
		if lease.Owner.Kind != kind.Name || len(lease.Assigned) == 0 {
			continue
		}
		service, found := kind.Find(d.Snapshot, lease.Owner.Key).(*snapshot.Service)
		addresses := ipam.Addresses(lease.Assigned)
		direct := d.Direct[lease.Owner.Key]
		switch {
		case !found || service.LoadBalancer == nil || has(service.LoadBalancer.Status, addresses, direct):
		case t.patched[service.UID] == service.ResourceVersion:
			patched[service.UID] = service.ResourceVersion // the snapshot has not shown it yet
		default:
			lacking[service.UID] = true
			if due := w.nextWrite(service, addresses, direct); due.After(now) {
				next = earlier(next, due)
				continue
			}
			jobs = append(jobs, job{
				name: "assign " + service.UID, denied: serviceStatusDenied,
				do: func(ctx context.Context) error { return w.assign(ctx, service, addresses, direct, t) },
			})
		}
	}
	t.patched = patched
	return jobs, earlier(next, w.settleRewrites(lacking, now))
}

// has leaves the modes of an adopted status alone, unless direct return needs another.
func has(status snapshot.AddressStatus, addresses, direct []netip.Addr) bool {
	if status.Carried {
		return false
	}
	lacks := slices.ContainsFunc(direct, func(a netip.Addr) bool { return !slices.Contains(status.Direct, a) })
	modesFit := status.LacksModes || !lacks && (!status.Ours || len(direct) == len(status.Direct))
	return modesFit && slices.Equal(sortedCopy(addresses), sortedCopy(status.Addresses))
}

func sortedCopy(addresses []netip.Addr) []netip.Addr {
	return slices.SortedFunc(slices.Values(addresses), netip.Addr.Compare)
}

// assign writes on top of the version that was looked at and of no other, so a controller that was faster is not overwritten.
func (w *Writer) assign(ctx context.Context, service *snapshot.Service, addresses, direct []netip.Addr, t *tries) error {
	if err := wait(ctx, w.statuses); err != nil {
		return err
	}
	var status corev1.ServiceStatus
	for _, a := range addresses {
		// With the mode VIP, kube-proxy takes the address for one of the node's: it bypasses the edge, and with IPVS drops packets from it.
		mode := corev1.LoadBalancerIPModeProxy
		if slices.Contains(direct, a) {
			mode = corev1.LoadBalancerIPModeVIP
		}
		status.LoadBalancer.Ingress = append(status.LoadBalancer.Ingress, corev1.LoadBalancerIngress{IP: a.String(), IPMode: &mode})
	}
	patch, err := json.Marshal(map[string]any{"metadata": map[string]string{"uid": service.UID, "resourceVersion": service.ResourceVersion}, "status": status})
	if err != nil {
		return fmt.Errorf("encoding the status of Service %s: %w", service.Key, err)
	}
	_, err = w.config.Client().CoreV1().Services(service.Namespace).
		Patch(ctx, service.Name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: fieldManager}, "status")
	switch {
	case err == nil:
		w.noteWrite(service.UID, addresses, direct)
		w.log.Info("addresses assigned", "service", service.String(), "addresses", addresses, "directReturn", direct)
	case !apierrors.IsNotFound(err):
		return fmt.Errorf("writing the status of Service %s: %w", service.Key, err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.patched[service.UID] = service.ResourceVersion
	return nil
}
