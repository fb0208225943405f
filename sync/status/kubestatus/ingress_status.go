package kubestatus

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/util/flowcontrol"

	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

const statusForbiddenAdvice = `may not patch ingresses/status: run headgate bootstrap with your usual flags, which adds ` +
	`{apiGroups: ["networking.k8s.io"], resources: [ingresses/status], verbs: [patch]}`

// servedHistory tracks by UID the Ingresses whose status headgate manages. An Ingress is in one of three states:
//   - true: it is served, so its status must have our addresses.
//   - false: it is no longer served, for example because its class has changed, and our addresses must still be cleared.
//   - no entry: its status is none of our business.
type servedHistory map[string]bool

// servesSameIngresses reports whether two desired states agree on the Ingresses: which exist, which are served, and with which class. That
// is the usual case, and cheap to check, because an unchanged list of Ingresses is the same slice.
func servesSameIngresses(a, b *Desired) bool {
	if !sorted.SameSlice(a.Snapshot.Ingresses, b.Snapshot.Ingresses) {
		return false
	}
	return sorted.EqualSlices(a.ServedIngresses, b.ServedIngresses) && maps.Equal(a.Classes, b.Classes)
}

// update applies a new desired state, and forgets deleted Ingresses. d.Snapshot.Ingresses and d.ServedIngresses are both sorted by key, so
// it walks them side by side. With 10,000 Ingresses, that is much faster than a search for each.
func (h servedHistory) update(d *Desired) {
	remainingServed := d.ServedIngresses
	existingEntries := 0
	for _, ingress := range d.Snapshot.Ingresses {
		for len(remainingServed) > 0 && remainingServed[0].Compare(ingress.Key) < 0 {
			remainingServed = remainingServed[1:]
		}
		// An Ingress without a UID comes from a manifest file, and has no status in the cluster.
		isServed := len(remainingServed) > 0 && remainingServed[0] == ingress.Key && ingress.UID != ""
		wasServed, hasEntry := h[ingress.UID]
		if isServed != wasServed { // If the Ingress was never served, both are false, and it gets no entry.
			h[ingress.UID] = isServed
		}
		if isServed || hasEntry {
			existingEntries++
		}
	}
	if existingEntries < len(h) {
		h.removeDeleted(d.Snapshot.Ingresses)
	}
}

func (h servedHistory) removeDeleted(present []*snapshot.Ingress) {
	alive := ingressUIDs(present)
	maps.DeleteFunc(h, func(uid string, _ bool) bool { return !alive[uid] })
}

func ingressUIDs(ingresses []*snapshot.Ingress) map[string]bool {
	all := make(map[string]bool, len(ingresses))
	for _, ingress := range ingresses {
		all[ingress.UID] = true
	}
	return all
}

func findIngress(ingresses []*snapshot.Ingress, key snapshot.Key) *snapshot.Ingress {
	at, ok := slices.BinarySearchFunc(ingresses, key, func(o *snapshot.Ingress, key snapshot.Key) int { return o.Compare(key) })
	if !ok {
		return nil
	}
	return ingresses[at]
}

// The caller must hold w.mu.
func (w *Writer) ingressStatusJobs(d *Desired, tracker *writeTracker) []job {
	hasAddresses := len(w.addresses) > 0 || len(w.classAddresses) > 0
	if !hasAddresses || w.ingressesUpToDate {
		return nil
	}
	var jobs []job
	tracker.mu.Lock()
	defer tracker.mu.Unlock()
	for _, ingress := range d.Snapshot.Ingresses {
		isServed, isManaged := w.servedHistory[ingress.UID]
		if !isManaged {
			continue
		}
		// If the snapshot still has the resourceVersion that we last patched, it does not show that write yet. Do not repeat the write.
		if tracker.patchedIngressVersions[ingress.UID] == ingress.ResourceVersion {
			continue
		}
		delete(tracker.patchedIngressVersions, ingress.UID)
		current := ingress.StatusAddresses
		wanted := withoutWithdrawn(w.hosts, w.addressesOf(d.Classes[ingress.Key]), current, textOfEntry)
		if isServed && len(wanted) > 0 {
			if !sameAddresses(current, wanted) {
				jobs = append(jobs, w.statusJob(ingress, wanted, tracker))
			}
			continue
		}
		// The Ingress should not have our addresses: it is no longer served, or its class has none to publish.
		if w.areOurAddresses(current) {
			jobs = append(jobs, w.statusJob(ingress, nil, tracker))
		} else if !isServed {
			delete(w.servedHistory, ingress.UID) // The status is empty, or another controller writes it now.
		}
	}
	// Forget the writes to Ingresses that the loop no longer visits, because they were deleted or are no longer ours.
	if len(tracker.patchedIngressVersions) > 0 {
		alive := ingressUIDs(d.Snapshot.Ingresses)
		maps.DeleteFunc(tracker.patchedIngressVersions, func(uid, _ string) bool {
			_, isManaged := w.servedHistory[uid]
			return !isManaged || !alive[uid]
		})
	}
	// If nothing is left to write, later calls skip the loop, until the Ingresses or the addresses change.
	w.ingressesUpToDate = len(jobs) == 0
	return jobs
}

// Without addresses, the job clears the status.
func (w *Writer) statusJob(ingress *snapshot.Ingress, addresses []networkingv1.IngressLoadBalancerIngress, tracker *writeTracker) job {
	verb := "publish"
	if len(addresses) == 0 {
		verb = "withdraw"
	}
	return job{
		name:            verb + " " + ingress.UID,
		forbiddenAdvice: statusForbiddenAdvice,
		do: func(ctx context.Context) error {
			if err := waitForRateLimit(ctx, w.statusLimiter); err != nil {
				return err
			}
			if err := w.patchStatus(ctx, ingress, addresses); err != nil {
				return err
			}
			w.mu.Lock()
			// Once an Ingress that we no longer serve is cleared, forget it without waiting to see the empty status. The watch may skip that
			// version if the next controller quickly publishes the same addresses. We would then take them for ours, and clear them again.
			if len(addresses) == 0 && !w.servedHistory[ingress.UID] {
				delete(w.servedHistory, ingress.UID)
			}
			w.mu.Unlock()
			tracker.mu.Lock()
			tracker.patchedIngressVersions[ingress.UID] = ingress.ResourceVersion
			tracker.mu.Unlock()
			w.log.Debug("status written", "ingress", ingress.String(), "action", verb)
			return nil
		},
	}
}

// patchStatus fails with a conflict if the Ingress was changed or recreated since it was read.
func (w *Writer) patchStatus(ctx context.Context, ingress *snapshot.Ingress, addresses []networkingv1.IngressLoadBalancerIngress) error {
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]string{"uid": ingress.UID, "resourceVersion": ingress.ResourceVersion},
		"status":   map[string]any{"loadBalancer": map[string]any{"ingress": addresses}},
	})
	if err != nil {
		return fmt.Errorf("encoding the status of Ingress %s: %w", ingress.Key, err)
	}
	_, err = w.config.Client().NetworkingV1().Ingresses(ingress.Namespace).
		Patch(ctx, ingress.Name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: fieldManager}, "status")
	if apierrors.IsNotFound(err) {
		return nil // deleted meanwhile
	}
	if err != nil {
		return fmt.Errorf("writing the status of Ingress %s: %w", ingress.Key, err)
	}
	return nil
}

// sameAddresses ignores ports, which some controllers add.
func sameAddresses(a, b []networkingv1.IngressLoadBalancerIngress) bool {
	return slices.Equal(addressSet(a), addressSet(b))
}

func addressSet(list []networkingv1.IngressLoadBalancerIngress) []string {
	set := make([]string, 0, len(list))
	for _, entry := range list {
		set = append(set, entry.IP+" "+strings.ToLower(entry.Hostname))
	}
	slices.Sort(set)
	return slices.Compact(set)
}

func waitForRateLimit(ctx context.Context, limiter flowcontrol.RateLimiter) error {
	if err := limiter.Wait(ctx); err != nil {
		return fmt.Errorf("waiting for the rate limit: %w", err)
	}
	return nil
}

// clearStatusesIfLastHost runs after the leader has released its Lease at shutdown. It removes our addresses from the Ingresses, unless
// another host takes over.
func (w *Writer) clearStatusesIfLastHost(ctx context.Context) {
	// With client-go's jitter, a follower acquires the Lease within 2.2 retry periods. Wait one second longer.
	maxWait := w.config.RetryPeriod*22/10 + time.Second
	const timeForWrites = 30 * time.Second
	ctx, cancel := context.WithTimeout(ctx, maxWait+timeForWrites)
	defer cancel()
	hasSuccessor, err := w.awaitSuccessor(ctx, maxWait)
	if err != nil {
		w.log.Error("the addresses stay in the status of the Ingresses", "err", err)
		return
	}
	if hasSuccessor {
		return
	}
	d := w.latest.Load()
	cleared := 0
	for _, key := range d.ServedIngresses {
		ingress := findIngress(d.Snapshot.Ingresses, key)
		if ingress == nil || ingress.UID == "" {
			continue
		}
		if err := w.clearStatus(ctx, ingress); err != nil {
			w.log.Error("an Ingress keeps its addresses", "ingress", key.String(), "err", err)
			continue
		}
		cleared++
	}
	w.log.Info("the addresses were removed: this was the last host", "ingresses", cleared)
}

// clearStatus reads the Ingress again first, because the snapshot may be outdated.
func (w *Writer) clearStatus(ctx context.Context, cached *snapshot.Ingress) error {
	if err := waitForRateLimit(ctx, w.statusLimiter); err != nil {
		return err
	}
	current, err := w.config.Client().NetworkingV1().Ingresses(cached.Namespace).Get(ctx, cached.Name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("reading Ingress %s: %w", cached.Key, err)
	}
	w.mu.Lock()
	ours := w.areOurAddresses(current.Status.LoadBalancer.Ingress)
	w.mu.Unlock()
	if string(current.UID) != cached.UID || !ours {
		return nil
	}
	return w.patchStatus(ctx, snapshot.FromIngress(current), nil)
}

func (w *Writer) awaitSuccessor(ctx context.Context, maxWait time.Duration) (bool, error) {
	deadline := time.NewTimer(maxWait)
	defer deadline.Stop()
	poll := time.NewTicker(max(w.config.RetryPeriod/8, 10*time.Millisecond))
	defer poll.Stop()
	for {
		lease, err := w.config.Client().CoordinationV1().Leases(w.config.LeaseNamespace).Get(ctx, w.config.LeaseName, metav1.GetOptions{})
		if err != nil {
			return false, fmt.Errorf("reading Lease %s/%s: %w", w.config.LeaseNamespace, w.config.LeaseName, err)
		}
		holder := lease.Spec.HolderIdentity
		isHeld := holder != nil && *holder != ""
		if isHeld && *holder != w.config.Identity {
			return true, nil
		}
		select {
		case <-deadline.C:
			return false, nil
		case <-poll.C:
		}
	}
}
