package changes

import (
	"bytes"
	"encoding/json"
	"log/slog"
	"reflect"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"headgate/api/diffreport"
	"headgate/gateway/admission"
	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/internal/shallow"
)

// The bound spans passes, because a bulk change arrives in many small ones.
const (
	journalBurst          = 100
	journalLinesPerSecond = 1
)

// Journal logs one line for each Ingress, route, Gateway or EdgePolicy that has changed. It is not safe for concurrent use.
type Journal struct {
	log     *slog.Logger
	limiter *rate.Limiter
	// objects and served belong to the previous pass. objects is nil before the first.
	objects *snapshot.Snapshot
	served  map[string][]snapshot.Key
}

// NewJournal returns a Journal that has seen no pass.
func NewJournal(log *slog.Logger) *Journal {
	return &Journal{log: log, limiter: rate.NewLimiter(journalLinesPerSecond, journalBurst)}
}

// Record logs the changes since the previous call. The first call only sets the baseline.
func (j *Journal) Record(now time.Time, revision uint64, objects *snapshot.Snapshot, build *compose.Result) {
	oldObjects, oldServed := j.objects, j.served
	j.objects, j.served = objects, build.ServedObjects
	if oldObjects == nil {
		return
	}
	omitted := 0
	for _, name := range admission.Kinds() {
		kind, _ := snapshot.KindNamed(name)
		kind.EachChange(oldObjects, objects, func(key snapshot.Key, old, next snapshot.Object) {
			isOurs := name == snapshot.KindEdgePolicy || contains(oldServed[name], key) || contains(j.served[name], key)
			switch {
			case !isOurs || sameContent(old, next):
			case j.limiter.AllowN(now, 1):
				j.log.Info("object changed", append(describe(old, next), "kind", name, "object", key.String(), "revision", revision)...)
			default:
				omitted++
			}
		})
	}
	if omitted > 0 {
		j.log.Info("more objects changed than are logged", "omitted", omitted, "revision", revision)
	}
}

func contains(sorted []snapshot.Key, key snapshot.Key) bool {
	_, found := slices.BinarySearchFunc(sorted, key, snapshot.Key.Compare)
	return found
}

func describe(old, next snapshot.Object) (attributes []any) {
	if next == nil {
		return []any{"action", diffreport.Remove}
	}
	action, previousWrite := diffreport.Add, snapshot.Write{}
	if old != nil {
		action, previousWrite = diffreport.Edit, old.Metadata().LastWrite
	}
	attributes = []any{"action", action}
	meta := next.Metadata()
	// An edit that only removes fields leaves no trace in managedFields. The previous manager must not be blamed for it.
	if meta.LastWrite.Manager != "" && meta.LastWrite != previousWrite {
		attributes = append(attributes, "manager", meta.LastWrite.Manager)
	}
	if meta.Origin != "" {
		attributes = append(attributes, "origin", meta.Origin)
	}
	return attributes
}

func sameContent(old, next snapshot.Object) bool {
	if old == nil || next == nil {
		return false
	}
	a, b := contentOf(old), contentOf(next)
	if reflect.DeepEqual(a, b) {
		return true
	}
	// An object that was restored from disk differs from the cluster's in details such as nil and empty lists.
	first, firstErr := json.Marshal(a)
	second, secondErr := json.Marshal(b)
	return firstErr == nil && secondErr == nil && bytes.Equal(first, second)
}

// contentOf returns a copy without the metadata and the status, which also change when headgate itself writes to the object.
func contentOf(object snapshot.Object) snapshot.Object {
	content := shallow.Copy(object)
	*content.Metadata() = snapshot.Meta{}
	switch o := content.(type) {
	case *snapshot.Ingress:
		o.StatusAddresses = nil
	case *snapshot.Gateway:
		o.Status = snapshot.AddressStatus{}
	}
	return content
}
