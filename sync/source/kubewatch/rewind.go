package kubewatch

import (
	"context"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	apimeta "k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/resourceversion"
	"k8s.io/client-go/tools/cache"
)

// probeLimit tells a probe from an informer's list.
const probeLimit = 1

// version makes a function that asks for the resourceVersion that the API server is at (KEP-5504: they can be compared).
func version(requests *cache.ListWatch) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) {
		// Without a resourceVersion the answer is the newest state, not that of a cache.
		all, err := requests.ListWithContext(ctx, metav1.ListOptions{Limit: probeLimit})
		if err != nil {
			return "", err
		}
		return apimeta.NewAccessor().ResourceVersion(all)
	}
}

// renewal says why a session has to give way to a new one.
type renewal int

const (
	// reconnect: failing informers retry only after up to 30 s, and a silent watch times out even later. A new session is faster.
	reconnect renewal = iota
	// rewind: the API server's resource versions have gone back, too.
	rewind
	// relist: the loss guard wants a confirmation.
	relist
)

// detectRewind checks for a restored etcd when the API server answers again after a break. outage says that the break was long enough to be
// reported. After a restore, watches resume without an error, but send no event until the resourceVersion has passed the old one (seen with
// 1.36). It returns false if the check must be repeated.
func (s *session) detectRewind(ctx context.Context, outage bool) bool { //nolint:revive // an observed fact, not a switch
	for _, l := range s.lists {
		seen := l.version()
		if !cache.IsDone(l.done) || seen == "" {
			continue
		}
		now, err := l.ask(ctx)
		if apierrors.IsForbidden(err) {
			continue // the informer does without lists, too
		}
		if err != nil {
			return false
		}
		if order, err := resourceversion.CompareResourceVersion(now, seen); err == nil && order < 0 {
			s.log.Warn("the API server went back to an older state: reading it again", "list", l.name, "seen", seen, "now", now)
			s.ask(rewind)
			return true
		}
	}
	if outage {
		s.ask(reconnect)
	}
	return true
}

func (s *session) ask(why renewal) {
	select {
	case s.renew <- why:
	default:
	}
}

func (l list) ask(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	return l.now(ctx)
}
