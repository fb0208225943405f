package kubestatus

import (
	"context"
	"errors"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"headgate/internal/retry"
)

const (
	// batchSize limits the writes that are made before the latest desired state is read again.
	batchSize        = 50
	concurrentWrites = 4

	callTimeout  = 10 * time.Second
	firstRetry   = 250 * time.Millisecond
	longestRetry = 2 * time.Minute
)

// job is one write of a status or an Event to the API server. Its name stays the same across retries, so that failures can be counted.
type job struct {
	name string
	do   func(context.Context) error
	// forbiddenAdvice is logged if the API server responds with 403. It names the missing RBAC rule.
	forbiddenAdvice string
	// anyHost is set if a host may make this write without being the leader.
	anyHost bool
}

// writeTracker remembers the results of jobs, for retries with backoff and to avoid repeating a write.
type writeTracker struct {
	mu                     sync.Mutex         // guards the fields below; jobs run in parallel
	failed                 map[string]failure // by job name
	patchedIngressVersions map[string]string  // by Ingress UID: the resourceVersion on which the last status write was based
	patchedServiceVersions map[string]string  // the same for Services; serviceJobs creates this map
	reported               map[string]bool    // warnings that were already logged
}

type failure struct {
	count   int
	retryAt time.Time
}

func newWriteTracker() *writeTracker {
	return &writeTracker{failed: map[string]failure{}, patchedIngressVersions: map[string]string{}, reported: map[string]bool{}}
}

// dueJobs returns up to batchSize jobs that are not waiting for a retry. It also returns the earliest time at which one of the remaining
// jobs is due, or zero if none remains.
func (t *writeTracker) dueJobs(jobs []job, now time.Time) ([]job, time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var due []job
	var next time.Time
	for _, j := range jobs {
		at := t.failed[j.name].retryAt // zero for a job that has not failed
		if !at.After(now) {
			if len(due) < batchSize {
				due = append(due, j)
				continue
			}
			at = now // due now, but it has to wait for the next batch
		}
		if next.IsZero() || at.Before(next) {
			next = at
		}
	}
	return due, next
}

func (t *writeTracker) pruneFailures(jobs []job) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.failed) == 0 {
		return
	}
	wanted := make(map[string]bool, len(jobs))
	for _, j := range jobs {
		wanted[j.name] = true
	}
	for name := range t.failed {
		if !wanted[name] {
			delete(t.failed, name)
		}
	}
}

func (t *writeTracker) recordFailure(name string, now time.Time) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.failed[name]
	f.count++
	backoff := retry.Backoff{Initial: firstRetry, Max: longestRetry}
	f.retryAt = now.Add(backoff.Delay(f.count - 1))
	t.failed[name] = f
	return f.count
}

func (t *writeTracker) recordSuccess(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.failed, name)
}

func (t *writeTracker) firstTime(text string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.reported[text] {
		return false
	}
	t.reported[text] = true
	return true
}

func (w *Writer) runJobs(ctx context.Context, jobs []job, tracker *writeTracker) {
	queue := make(chan job)
	var workers sync.WaitGroup
	for range min(concurrentWrites, len(jobs)) {
		workers.Go(func() {
			for j := range queue {
				w.runJob(ctx, j, tracker)
			}
		})
	}
	for _, j := range jobs {
		isLeader := w.leader.leads()
		mayWrite := isLeader || j.anyHost
		if mayWrite && ctx.Err() == nil {
			queue <- j
		}
	}
	close(queue)
	workers.Wait()
	if len(jobs) > 0 {
		// Trigger another pass, because failed jobs now have new retry times.
		w.wakeLoop()
	}
}

func (w *Writer) runJob(ctx context.Context, j job, tracker *writeTracker) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err := j.do(ctx)
	switch {
	case err == nil:
		tracker.recordSuccess(j.name)
	case errors.Is(err, context.Canceled):
	case apierrors.IsForbidden(err):
		tracker.recordFailure(j.name, time.Now())
		if tracker.firstTime(j.forbiddenAdvice) {
			w.log.Warn("the API server refuses a write", "advice", j.forbiddenAdvice, "err", err)
		}
	case apierrors.IsConflict(err):
		// Another writer changed the object first. The next snapshot will have the new version.
		tracker.recordFailure(j.name, time.Now())
	default:
		const failuresUntilWarning = 3 // Log once, when the failure has proved to be lasting.
		failures := tracker.recordFailure(j.name, time.Now())
		if failures == failuresUntilWarning {
			w.log.Warn("a write to the cluster failed: retrying", "what", j.name, "err", err)
		}
	}
}
