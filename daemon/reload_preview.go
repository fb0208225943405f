package daemon

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	"headgate/api"
	"headgate/api/admin"
	"headgate/config"
	"headgate/gateway/closure"
	"headgate/gateway/snapshot"
	"headgate/ops/diff"
)

const (
	maxClosedInReport  = 50
	maxClosedInRefusal = 3 // The refusal is repeated in the status.
	maxDraftBytes      = 32 << 20
)

// Preview reports what a reload of the daemon's own file would do.
func (rl *reloader) Preview(ctx context.Context) (admin.Reconfiguration, error) {
	next, err := rl.loadNext()
	if err != nil {
		return admin.Reconfiguration{}, err
	}
	return rl.preview(ctx, next)
}

func (rl *reloader) previewDraft(ctx context.Context, draft admin.Draft) (admin.Reconfiguration, error) {
	next, err := rl.loadDraft(draft.File, draft.Text)
	if err == nil {
		err = rl.checkNext(draft.File, next)
	}
	if err != nil {
		return admin.Reconfiguration{}, err
	}
	return rl.preview(ctx, next)
}

func (rl *reloader) preview(ctx context.Context, next config.Config) (admin.Reconfiguration, error) {
	report := rl.classifyChanges(next, rl.translator.loadIncludesForReload(ctx, next))
	err := rl.addClosedRoutes(ctx, next, &report)
	return report, err
}

// serveDraft belongs on the admin socket only. A draft names files that the daemon then reads, and an API token must not choose those.
func (rl *reloader) serveDraft(w http.ResponseWriter, r *http.Request) {
	var draft admin.Draft
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxDraftBytes)).Decode(&draft); err != nil {
		http.Error(w, "decode the configuration file: "+err.Error(), http.StatusBadRequest)
		return
	}
	report, err := rl.previewDraft(r.Context(), draft)
	var response any = report.Normalized()
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		w.WriteHeader(http.StatusConflict)
		response = api.Error{Message: err.Error()}
	}
	_ = json.NewEncoder(w).Encode(response) // fails only if the client has disconnected
}

// addClosedRoutes builds one snapshot with both configurations, so that a concurrent edit of an object is never blamed on the file.
func (rl *reloader) addClosedRoutes(ctx context.Context, next config.Config, report *admin.Reconfiguration) error {
	hasBuilt := rl.syncer.loop.Status().Result != nil
	if len(report.Reload) == 0 || !hasBuilt {
		return nil
	}
	current := rl.env.active.Load()
	reloaded := rl.translator.restore(configAfterReload(current.yamlSettings(), next), current.configMap.Kept, current.included)
	if diff.SameOptions(current.options, reloaded.options) {
		return nil
	}
	state, err := rl.syncer.appliedState(ctx)
	if err != nil {
		return fmt.Errorf("find the routes that the change would close: %w", err)
	}
	objects := withNewPolicies(state.Summary.Objects, rl.syncer.newestObjects())
	before := state.Rebuild(ctx, current.options, objects, rl.plane.control)
	after := state.Rebuild(ctx, reloaded.options, objects, rl.plane.control)
	closed := closure.Between(before, after)
	report.ClosedCount = len(closed)
	for _, route := range closed[:min(len(closed), maxClosedInReport)] {
		report.Closed = append(report.Closed, route.String())
	}
	for _, policy := range closure.MissingPolicies(before, after, objects, closed) {
		report.MissingPolicies = append(report.MissingPolicies, policy.String())
	}
	return nil
}

// withNewPolicies adds the policies that have arrived since the last pass, because a script may create one right before it reloads.
func withNewPolicies(served, newest *snapshot.Snapshot) *snapshot.Snapshot {
	kind, _ := snapshot.KindNamed(snapshot.KindEdgePolicy)
	added := map[snapshot.Key]snapshot.Object{}
	for _, policy := range newest.EdgePolicies {
		if kind.Find(served, policy.Key) == nil {
			added[policy.Key] = policy
		}
	}
	objects := new(*served)
	kind.Patch(objects, added)
	return objects
}

func missingPolicyError(report admin.Reconfiguration) error {
	examples := report.Closed[:min(len(report.Closed), maxClosedInRefusal)]
	// The examples come last, because commands shorten a long message.
	return fmt.Errorf("%s. The routes stay open without the policy, until a restart applies the file. Routes that would close: %d, such as %s",
		report.MissingPolicyAdvice(), report.ClosedCount, strings.Join(examples, "; "))
}
