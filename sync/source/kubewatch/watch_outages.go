package kubewatch

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	// watchOutageLimit is how long a resource may be without a working watch before that is reported.
	watchOutageLimit = 30 * time.Second
	// workingWatchAge is how long a watch must stay open to count as working. The API server may accept a watch, and then end it with an
	// error event. If its cache has stalled, it does so after 3 s.
	workingWatchAge = 5 * time.Second
)

// watchOutages finds the informers that have had no working watch for a while. /readyz does not reveal them: if the API server cannot
// decode one object, for example, it stays ready and rejects the watches of that resource with 429. It is safe for concurrent use.
//
// It observes HTTP responses, because client-go retries a 429 for minutes without reporting an error.
type watchOutages struct {
	mu     sync.Mutex // guards states, and the fields of each state
	states map[*watchState]struct{}
}

// watchStateKey is the context key under which the requests of an informer carry its *watchState.
type watchStateKey struct{}

type watchState struct {
	subject    string    // such as "secrets" or "configmaps shop/ca"
	workedLast time.Time // when the last working watch ended, or the informer started
	openedAt   time.Time // zero unless a watch is open
	lastStatus int       // of the last response; 0 before the first
}

func (w *watchState) isWorking() bool {
	return !w.openedAt.IsZero() && time.Since(w.openedAt) >= workingWatchAge
}

// follow observes an informer for as long as run takes.
func (o *watchOutages) follow(ctx context.Context, subject string, run func(context.Context)) {
	state := &watchState{subject: subject, workedLast: time.Now()}
	o.mu.Lock()
	if o.states == nil {
		o.states = map[*watchState]struct{}{}
	}
	o.states[state] = struct{}{}
	o.mu.Unlock()
	run(context.WithValue(ctx, watchStateKey{}, state))
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.states, state)
}

func (o *watchOutages) observe(request *http.Request, response *http.Response) {
	state, isFollowed := request.Context().Value(watchStateKey{}).(*watchState)
	read, isRead := parseResourceRead(request)
	if !isFollowed || !isRead {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	succeeded := response.StatusCode == http.StatusOK
	if read.verb == "watch" || !succeeded {
		state.lastStatus = response.StatusCode
	}
	if read.verb != "watch" || !succeeded {
		return
	}
	state.openedAt = time.Now()
	response.Body = &watchBody{response.Body, sync.OnceFunc(func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		if state.isWorking() {
			state.workedLast = time.Now()
		}
		state.openedAt = time.Time{}
	})}
}

type watchBody struct {
	io.ReadCloser
	onClose func()
}

func (b *watchBody) Close() error {
	b.onClose()
	return b.ReadCloser.Close()
}

// describe returns a sorted list with a message for each outage. The time before serverReadySince does not count.
func (o *watchOutages) describe(serverReadySince time.Time) (messages []string) {
	if time.Since(serverReadySince) < watchOutageLimit {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for state := range o.states {
		if state.isWorking() || time.Since(state.workedLast) < watchOutageLimit || isRefusal(state.lastStatus) {
			continue
		}
		cause := fmt.Sprintf("status %d", state.lastStatus)
		switch state.lastStatus {
		case 0:
			cause = "no answer"
		case http.StatusOK:
			cause = "no watch stays open"
		}
		messages = append(messages, fmt.Sprintf("%s (%s)", state.subject, cause))
	}
	slices.Sort(messages)
	return slices.Compact(messages)
}

// isRefusal reports whether a status is a final answer about an object or a permission, and not a failure of the server.
func isRefusal(status int) bool {
	return status == http.StatusBadRequest || status == http.StatusForbidden || status == http.StatusNotFound
}
