package kubestatus

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/internal/retry"
	"headgate/sync/source/kubewatch"
	"headgate/sync/status/programmed"
)

// "have" is the status that the object has in the cluster, and "want" is the status to write.

const (
	// pendingGrace is how long the host that serves a Gateway's address may take to confirm a change. Only after that does the status
	// show the Gateway as Pending.
	pendingGrace = 2 * time.Second
	// Bounds of the interval at which that host is asked for its confirmation.
	shortestPoll, longestPoll = 25 * time.Millisecond, 5 * time.Second
	// undelayedRewrites is how many times a status that another writer has changed is restored immediately. Later rewrites back off.
	undelayedRewrites = 3
	// countInterval is the shortest time between two writes of a status in which only counts change.
	countInterval = time.Second
	// releasePoll is needed because an upgrade of the CRDs changes no object, and the roles allow no watch of CRDs.
	releasePoll = time.Minute
)

type statusHistory struct {
	uid          string
	wasOurs      bool      // headgate has been the object's controller
	pendingSince time.Time // when the wait for a confirmation of Programmed began; zero if confirmed

	// The remaining fields describe the last write.
	statusHash                            [sha256.Size]byte // hash of the desired status
	versionBeforeWrite, versionAfterWrite string            // the object's resourceVersion before and after the write
	writtenAt                             time.Time
	rewrites                              int // how many times in a row the same status had to be written again
}

// The backoff slows down a conflict with another controller.
func (h *statusHistory) rewriteDelay(now time.Time) time.Duration {
	if h.rewrites < undelayedRewrites {
		return 0
	}
	backoff := retry.Backoff{Initial: time.Second, Max: longestRetry}
	due := h.writtenAt.Add(backoff.Delay(h.rewrites - undelayedRewrites))
	return due.Sub(now)
}

// If requeueAfter is not zero, the object must be synced again after that time.
func (g *gatewayWriter) syncStatus(ctx context.Context, desired *Desired, item workItem) (requeueAfter time.Duration, err error) {
	observed := g.config.Observed(item.kind, item.key)
	g.lock.Lock()
	history := g.histories[item]
	delete(g.histories, item)
	g.lock.Unlock()
	if observed == nil {
		return 0, nil
	}
	if history.uid != observed.UID {
		history = statusHistory{uid: observed.UID}
	}
	requeueAfter, err = g.updateStatus(ctx, desired, item, observed, &history)
	g.lock.Lock()
	defer g.lock.Unlock()
	g.histories[item] = history
	return requeueAfter, err
}

// observed is the latest copy of the object from the watch. desired.Snapshot has the possibly older copy from which the desired status was
// computed.
func (g *gatewayWriter) updateStatus(
	ctx context.Context, desired *Desired, item workItem, observed *snapshot.ObservedStatus, history *statusHistory,
) (requeueAfter time.Duration, err error) {
	snapshotObject := g.kinds[item.kind].Find(desired.Snapshot, item.key)
	isSameObject := snapshotObject != nil && snapshotObject.Metadata().UID == observed.UID
	if !isSameObject || snapshotObject.Metadata().Generation != observed.Generation {
		return 0, nil // the desired status was not computed from this generation yet
	}
	// Do not repeat a write whose result the watch has not shown yet.
	lastWriteChangedObject := history.versionBeforeWrite != history.versionAfterWrite
	watchLacksLastWrite := lastWriteChangedObject && observed.ResourceVersion == history.versionBeforeWrite
	if watchLacksLastWrite && time.Since(history.writtenAt) < callTimeout {
		return callTimeout, nil
	}
	have := &gatewayStatus{}
	if err := json.Unmarshal(observed.Status, have); err != nil {
		return 0, fmt.Errorf("decoding the status: %w", err)
	}
	if hasOutdatedAddresses(snapshotObject, have) {
		return 0, nil
	}
	want := g.desiredStatus(desired, item)
	isOurClass := want != nil && item.kind == gatewayapi.KindGatewayClass
	if want != nil {
		history.wasOurs = true
		valueOf := func(a gatewayv1.GatewayStatusAddress) string { return a.Value }
		want.Addresses = withoutWithdrawn(g.currentHosts(), want.Addresses, have.Addresses, valueOf)
	} else {
		// headgate does not serve the object, so it withdraws its part of the status, if there is one. While Gateways or GatewayClasses
		// cannot be read, the status is left alone, because the object may still belong to headgate.
		want = g.withdrawnStatus(desired.Snapshot, snapshotObject, have, history)
		if want == nil || parentKindsUnreadable(desired.Snapshot) {
			return 0, nil
		}
	}
	query := programmed.Request{Kind: item.kind, Key: item.key, UID: observed.UID, Generation: observed.Generation}
	requeueAfter, postponeWrite := g.pollProgrammed(ctx, query, have, want, history)
	if postponeWrite {
		return requeueAfter, nil
	}
	if isOurClass {
		release, err := kubewatch.GatewayAPIRelease(ctx, g.config.Client())
		if err != nil {
			return 0, err
		}
		want.SupportedFeatures = gatewayapi.SupportedFeatures(release)
		requeueAfter = releasePoll
	}
	merger := statusMerger{controllers: desired.Gateways.Controllers, now: metav1.Now()}
	fields := merger.changedFields(have, want)
	if len(fields) == 0 {
		return requeueAfter, nil
	}
	if wait := countInterval - time.Since(history.writtenAt); wait > 0 && merger.changesOnlyCounts(have, want) {
		return min(wait, cmp.Or(requeueAfter, wait)), nil
	}
	delay, err := g.writeStatus(ctx, item, observed, want, fields, history)
	return cmp.Or(delay, requeueAfter), err
}

// The Gateway's status is the record of which addresses are allocated to it. A status that was computed from a snapshot with other
// addresses must not be written, because it could overwrite a newer allocation.
func hasOutdatedAddresses(snapshotObject snapshot.Object, have *gatewayStatus) bool {
	gateway, isGateway := snapshotObject.(*snapshot.Gateway)
	if !isGateway {
		return false
	}
	if gateway.Status.Carried {
		// The Gateway has moved here from another cluster, and the snapshot has its addresses from there. They differ until we write them.
		return false
	}
	return !slices.Equal(gateway.Status.Addresses, ipAddresses(have.Addresses))
}

// pollProgrammed asks the host that has the Gateway's address whether it serves this generation. Without that confirmation, it sets the
// condition Programmed in want to False with the reason Pending, and the caller must ask again after pollAfter. If postponeWrite is true,
// the caller must not write that status yet.
func (g *gatewayWriter) pollProgrammed(
	ctx context.Context, query programmed.Request, have, want *gatewayStatus, history *statusHistory,
) (pollAfter time.Duration, postponeWrite bool) {
	if g.confirmProgrammed(ctx, query, have, want) {
		history.pendingSince = time.Time{}
		return 0, false
	}
	if history.pendingSince.IsZero() {
		history.pendingSince = time.Now()
	}
	waited := time.Since(history.pendingSince)
	pollAfter = min(shortestPoll+waited/4, longestPoll) // poll less often the longer the wait lasts
	// The confirmation usually comes at once, so wait briefly instead of writing Pending. New addresses cannot wait, because no host
	// serves an address until it is in the status.
	hasNewAddresses := !equality.Semantic.DeepEqual(have.Addresses, want.Addresses)
	return pollAfter, waited < pendingGrace && !hasNewAddresses
}

func (g *gatewayWriter) writeStatus(
	ctx context.Context, item workItem, observed *snapshot.ObservedStatus, want *gatewayStatus, fields map[string]any, history *statusHistory,
) (delay time.Duration, err error) {
	text, err := json.Marshal(want)
	if err != nil {
		return 0, fmt.Errorf("encoding the status: %w", err)
	}
	hash := sha256.Sum256(text)
	rewrites := 0
	now := time.Now()
	// We have written this very status before, yet the object differs from it.
	if hash == history.statusHash {
		// If nobody has changed the object since our write, the API server must have dropped fields that its older CRD lacks. It would drop them
		// again, so skip the write.
		if observed.ResourceVersion == history.versionAfterWrite {
			return 0, nil
		}
		// Otherwise another writer has overwritten our status, so back off.
		if delay := history.rewriteDelay(now); delay > 0 {
			return delay, nil
		}
		// Count this rewrite. If our last write was long ago, the earlier conflict is over, and the count stays at 0.
		if conflictContinues := now.Sub(history.writtenAt) < 2*longestRetry; conflictContinues {
			rewrites = history.rewrites + 1
		}
	}
	newVersion, err := g.patchObjectStatus(ctx, item, observed, fields)
	if apierrors.IsInvalid(err) && item.kind == gatewayapi.KindGatewayClass {
		delete(fields, "supportedFeatures") // This field had another type before Gateway API v1.2, so try again without it.
		newVersion, err = g.patchObjectStatus(ctx, item, observed, fields)
	}
	if err != nil {
		return 0, err
	}
	if newVersion == observed.ResourceVersion { // the patch has changed nothing, so there is no conflict
		rewrites = 0
	}
	if rewrites == undelayedRewrites && g.loggedWarnings.firstTime("contested "+item.kind) {
		g.log.Warn("another writer keeps changing our status: writing less often", "what", item.kind+" "+item.key.String(),
			"advice", "give each installation of headgate its own controllerNames")
	}
	history.statusHash = hash
	history.versionBeforeWrite = observed.ResourceVersion
	history.versionAfterWrite = newVersion
	history.writtenAt = now
	history.rewrites = rewrites
	g.log.Debug("status written", "kind", item.kind, "object", item.key.String())
	return 0, nil
}

// patchObjectStatus patches the status, and returns the new resourceVersion. It fails with a conflict if the object has changed since
// it was observed.
func (g *gatewayWriter) patchObjectStatus(
	ctx context.Context, item workItem, observed *snapshot.ObservedStatus, fields map[string]any,
) (string, error) {
	body, err := json.Marshal(map[string]any{
		"metadata": map[string]string{"uid": observed.UID, "resourceVersion": observed.ResourceVersion}, "status": fields,
	})
	if err != nil {
		return "", fmt.Errorf("encoding the status: %w", err)
	}
	kind := g.kinds[item.kind]
	result := g.config.Client().Discovery().RESTClient().Patch(types.MergePatchType).Throttle(g.limiter).
		AbsPath("/apis", kind.Group, observed.Version).NamespaceIfScoped(item.key.Namespace, kind.Namespaced).
		Resource(kind.Resource).Name(item.key.Name).SubResource("status").
		Param("fieldManager", fieldManager).Param("fieldValidation", metav1.FieldValidationIgnore).
		SetHeader("Accept", "application/json").Body(body).Do(ctx)
	text, err := result.Raw()
	if err != nil {
		return "", fmt.Errorf("writing the status: %w", result.Error()) // unlike err, result.Error has the API server's message
	}
	var written metav1.PartialObjectMetadata
	if err := json.Unmarshal(text, &written); err != nil {
		return "", fmt.Errorf("decoding the response to a status update: %w", err)
	}
	return written.ResourceVersion, nil
}
