package reconcile

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// unreadWait holds the first build back while the API server has not answered for everything that the build reads. The build would take
// those objects for deleted, and replace stored routes that work.
type unreadWait struct {
	since          time.Time // zero unless the first build is waiting
	answeringSince time.Time // when the wait began, or the API server last failed
	givenUp        []problem.Ref
	// beforeSnapshot is what was unread just before the running pass took its snapshot. The snapshot may lack it even if it is read by now.
	beforeSnapshot []problem.Ref
	// storedUpstreams is nil until their endpoints are first refreshed.
	storedUpstreams map[model.UpstreamID]luastate.StoredUpstream
}

func (w *unreadWait) isLong() bool { return !w.since.IsZero() && time.Since(w.since) >= fetchTimeout }

func (l *Loop) awaitedByFirstBuild() []problem.Ref {
	if l.cfg.Cluster == nil || l.nextStatus.Synced {
		return nil
	}
	return slices.DeleteFunc(l.cfg.Cluster.Unread(), func(ref problem.Ref) bool { return slices.Contains(l.unread.givenUp, ref) })
}

func (l *Loop) noteUnreadBeforeSnapshot() { l.unread.beforeSnapshot = l.awaitedByFirstBuild() }

// postponeForNetworkKinds prevents even a provisional build, which would plan the routes to the pods as if the cluster had no Nodes.
func (l *Loop) postponeForNetworkKinds() bool {
	describesNetwork := func(unread problem.Ref) bool {
		kind, _ := snapshot.KindNamed(unread.Kind)
		return kind.Feature == snapshot.NodeAddresses || kind.Feature == snapshot.PodBlocks
	}
	return slices.ContainsFunc(l.unread.beforeSnapshot, describesNetwork) && l.postponeForUnread()
}

// postponeForUnread schedules another pass if this one lacks objects, or was built while it did. It reports whether it has.
func (l *Loop) postponeForUnread() bool {
	w, now := &l.unread, time.Now()
	unread := l.awaitedByFirstBuild()
	l.nextStatus.WaitsFor = nil
	for _, ref := range unread {
		l.nextStatus.WaitsFor = append(l.nextStatus.WaitsFor, strings.TrimSpace(ref.Kind+" "+ref.Key.String()))
	}
	if len(unread) > 0 {
		if w.since.IsZero() {
			w.since, w.answeringSince = now, now
		}
		if !l.cfg.Cluster.Answers() {
			w.answeringSince = now
		}
		if now.Sub(w.answeringSince) < unreadTimeout {
			l.retry.scheduleAfter(now, fetchTimeout)
			return true
		}
		l.log.Warn("the API server is ready, but does not send some objects: going on without them", "unread", l.nextStatus.WaitsFor)
	}
	isOutdated := len(w.beforeSnapshot) > 0 || w.storedUpstreams != nil
	*w = unreadWait{givenUp: append(w.givenUp, unread...)}
	if isOutdated {
		l.cfg.Builder.KeepUpstreams(nil)
		l.retry.scheduleAfter(now, 0)
	}
	return isOutdated
}

// withUnreadExplained corrects the problems that call an unread object missing, because creating it would not help.
func (l *Loop) withUnreadExplained(r *compose.Result) *compose.Result {
	if l.cfg.Cluster == nil || (l.waits.secrets.allLookedUp && l.waits.configMaps.allLookedUp) {
		return r
	}
	unread := l.cfg.Cluster.Unread()
	explained := *r
	explained.Problems = slices.Clone(r.Problems)
	for i, p := range explained.Problems {
		if slices.Contains(unread, p.Missing) {
			explained.Problems[i].Message = fmt.Sprintf("%s %s has not been read yet, because the API server has not answered the request; "+
				"check that server's health%s",
				p.Missing.Kind, p.Missing.Key, p.Consequence)
		}
	}
	return explained.WithProblems(nil) // sorts them again
}
