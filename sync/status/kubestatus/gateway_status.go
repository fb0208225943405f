package kubestatus

import (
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

	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/internal/retry"
	"headgate/sync/status/programmed"
)

const (
	// pendingGrace is how long the host that serves a Gateway's address may take to confirm a change. Only after that does the status
	// show the Gateway as Pending.
	pendingGrace = 2 * time.Second
	// Bounds of the interval at which that host is asked for its confirmation.
	shortestPoll, longestPoll = 25 * time.Millisecond, 5 * time.Second
	// undelayedRewrites is how many times a status that another writer has changed is restored immediately. Later rewrites back off.
	freeRewrites = 3
)

// statusHistory is the writer's state for the status of one Gateway API object or EdgePolicy.
type progress struct {
	uid     string
	wasOurs bool      // headgate has been the object's controller
	pending time.Time // when the wait for a confirmation of Programmed began; zero if confirmed

	// The remaining fields describe the last write.
	wanted        [sha256.Size]byte // hash of the desired status
	before, after string            // the object's resourceVersion
	at            time.Time
	rewrites      int // how many times in a row the same status had to be written again
}

// rewriteDelay returns how long to wait before writing the same status again. The backoff slows down a conflict with another controller.
func (p *progress) delay(now time.Time) time.Duration {
	if p.rewrites < freeRewrites {
		return 0
	}
	return p.at.Add(retry.Backoff{Initial: time.Second, Max: longestRetry}.Delay(p.rewrites - freeRewrites)).Sub(now)
}

// syncStatus updates the status of one object, and maintains its statusHistory. If requeueAfter is not zero, the object must be synced
// again after that time.
func (g *gatewayWriter) syncStatus(ctx context.Context, d *Desired, o object) (again time.Duration, err error) {
	seen := g.config.Observed(o.kind, o.key)
	g.lock.Lock()
	p := g.progress[o]
	delete(g.progress, o)
	g.lock.Unlock()
	if seen == nil {
		return 0, nil
	}
	if p.uid != seen.UID {
		p = progress{uid: seen.UID}
	}
	again, err = g.updateStatus(ctx, d, o, seen, &p)
	g.lock.Lock()
	defer g.lock.Unlock()
	g.progress[o] = p
	return again, err
}

// updateStatus compares the status that the watch has observed with the desired status, and writes the difference.
func (g *gatewayWriter) updateStatus(ctx context.Context, d *Desired, o object, seen *snapshot.Observed, p *progress) (again time.Duration, err error) {
	built := g.kinds[o.kind].Find(d.Snapshot, o.key)
	if built == nil || built.Metadata().UID != seen.UID || built.Metadata().Generation != seen.Generation {
		return 0, nil // the desired status was not computed from this generation yet
	}
	if seen.ResourceVersion == p.before && p.before != p.after && time.Since(p.at) < callTimeout {
		return callTimeout, nil // the watch has not shown the last write yet
	}
	have := &gatewayStatus{}
	if err := json.Unmarshal(seen.Status, have); err != nil {
		return 0, fmt.Errorf("decoding the status: %w", err)
	}
	// A Gateway's address allocation is stored in its status, so do not write a status that was computed from outdated addresses.
	// The exception is Carried: after a move from another cluster, the addresses are not in this cluster's status until we write them.
	gateway, isGateway := built.(*snapshot.Gateway)
	if isGateway && !gateway.Status.Carried && !slices.Equal(gateway.Status.Addresses, ipAddresses(have.Addresses)) {
		return 0, nil
	}
	want := g.wanted(d, o)
	if want != nil {
		p.wasOurs = true
	} else if want = g.withdrawn(d.Snapshot, built, have, p); want == nil || parentsUnread(d.Snapshot) {
		return 0, nil
	}
	if g.confirm(ctx, programmed.Question{Kind: o.kind, Key: o.key, UID: seen.UID, Generation: seen.Generation}, have, want) {
		p.pending = time.Time{}
	} else {
		setDefault(&p.pending, time.Now())
		waited := time.Since(p.pending)
		again = min(shortestPoll+waited/4, longestPoll)
		// Wait briefly instead of writing Pending. But write new addresses at once, because no host serves an address until it is in the status.
		if waited < pendingGrace && equality.Semantic.DeepEqual(have.Addresses, want.Addresses) {
			return again, nil
		}
	}
	fields := merger{d.Gateways.Controllers, metav1.Now()}.changes(have, want)
	if len(fields) == 0 {
		return again, nil
	}
	delay, err := g.writeStatus(ctx, o, seen, want, fields, p)
	return max(again, delay), err
}

// writeStatus patches the changed fields. It skips the write if it is known to have no effect, and returns a delay if it must back off.
func (g *gatewayWriter) writeStatus(
	ctx context.Context, o object, seen *snapshot.Observed, want *gatewayStatus, fields map[string]any, p *progress,
) (delay time.Duration, err error) {
	text, err := json.Marshal(want)
	if err != nil {
		return 0, fmt.Errorf("encoding the status: %w", err)
	}
	wanted := sha256.Sum256(text)
	rewrites := 0
	now := time.Now()
	if wanted == p.wanted {
		if seen.ResourceVersion == p.after {
			return 0, nil // unchanged since our write, so an older CRD must have pruned the differing fields
		}
		if delay := p.delay(now); delay > 0 {
			return delay, nil
		}
		if now.Sub(p.at) < 2*longestRetry {
			rewrites = p.rewrites + 1
		}
	}
	version, err := g.patch(ctx, o, seen, fields)
	if apierrors.IsInvalid(err) && o.kind == gatewayapi.KindGatewayClass {
		delete(fields, "supportedFeatures") // it had another type before Gateway API v1.2
		version, err = g.patch(ctx, o, seen, fields)
	}
	if err != nil {
		return 0, err
	}
	if version == seen.ResourceVersion {
		rewrites = 0
	}
	if rewrites == freeRewrites && g.logged.firstTime("contested "+o.kind) {
		g.log.Warn("another writer keeps changing our status: writing less often", "what", o.kind+" "+o.key.String(),
			"advice", "give each installation of headgate its own controllerNames")
	}
	p.wanted = wanted
	p.before = seen.ResourceVersion
	p.after = version
	p.at = now
	p.rewrites = rewrites
	g.log.Debug("status written", "kind", o.kind, "object", o.key.String())
	return 0, nil
}

// patchObjectStatus patches the status, and returns the new resourceVersion. It fails with a conflict if the object has changed since
// it was observed.
func (g *gatewayWriter) patch(ctx context.Context, o object, seen *snapshot.Observed, fields map[string]any) (string, error) {
	body, err := json.Marshal(map[string]any{"metadata": map[string]string{"uid": seen.UID, "resourceVersion": seen.ResourceVersion}, "status": fields})
	if err != nil {
		return "", fmt.Errorf("encoding the status: %w", err)
	}
	kind := g.kinds[o.kind]
	result := g.config.Client().Discovery().RESTClient().Patch(types.MergePatchType).Throttle(g.limiter).
		AbsPath("/apis", kind.Group, seen.Version).NamespaceIfScoped(o.key.Namespace, kind.Namespaced).
		Resource(kind.Resource).Name(o.key.Name).SubResource("status").
		Param("fieldManager", fieldManager).Param("fieldValidation", metav1.FieldValidationIgnore).
		SetHeader("Accept", "application/json").Body(body).Do(ctx)
	text, err := result.Raw()
	if err != nil {
		return "", fmt.Errorf("writing the status: %w", result.Error()) // unlike err, result.Error has the API server's message
	}
	var written metav1.PartialObjectMetadata
	if err := json.Unmarshal(text, &written); err != nil {
		return "", fmt.Errorf("decoding the answer to a status: %w", err)
	}
	return written.ResourceVersion, nil
}
