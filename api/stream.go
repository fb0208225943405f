package api

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	maxStreams        = 64
	keepAliveInterval = 15 * time.Second // shorter than the usual idle timeouts of proxies
)

type streamInput struct {
	Types string `query:"types" doc:"Types of events to send, separated by commas; all by default."`
	After uint64 `header:"Last-Event-ID" doc:"Continue after this event."`
}

// Stream describes the endpoint GET /events, which sends server-sent events (SSE).
func Stream() Operation {
	return Operation{
		ID: "streamEvents", Summary: "Follow changes as server-sent events.", Method: http.MethodGet, Path: "/events", RequiredRole: Viewer,
		Input: inputOf(reflect.TypeFor[streamInput]()),
	}
}

// There are two kinds of events:
//   - Published events are passed to Events.Publish when something happens. They have IDs, so a client can resume after a lost connection.
//   - Polled events carry the result of a function that is called at an interval. They have no ID, and are sent when the result changes.
type streamHandler struct {
	events      *Events
	topics      map[string]*topic
	openStreams atomic.Int32
}

func newStreamHandler(operations []Operation, events *Events) *streamHandler {
	s := &streamHandler{events: events, topics: map[string]*topic{}}
	s.topics[Reset().ID] = &topic{}
	for _, o := range operations {
		if o.IsEvent() {
			s.topics[o.ID] = &topic{Operation: o}
		}
	}
	return s
}

func (s *streamHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var in streamInput
	caller := ExchangeOf(r.Context()).Caller
	if err := Stream().authorizeAndParse(r, caller, reflect.ValueOf(&in).Elem()); err != nil {
		WriteError(w, err)
		return
	}
	wanted, err := s.selectTopics(in.Types)
	if err != nil {
		WriteError(w, err)
		return
	}
	streamCount := s.openStreams.Add(1)
	defer s.openStreams.Add(-1)
	if streamCount > maxStreams {
		WriteError(w, Errorf(http.StatusTooManyRequests, "%d event streams are open: close one", maxStreams))
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // Keeps nginx from buffering the stream.
	if r.Method == http.MethodHead {
		return
	}
	send := func(frames string) bool {
		if caller.Revoked != nil && caller.Revoked() {
			return false
		}
		setWriteDeadline(w)
		if _, err := io.WriteString(w, frames); err != nil {
			return false
		}
		return http.NewResponseController(w).Flush() == nil
	}
	lastID := cmp.Or(in.After, s.events.newestID())
	s.sendEvents(r.Context(), wanted, lastID, send)
}

func (s *streamHandler) selectTopics(types string) (map[string]*topic, error) {
	if types == "" {
		return s.topics, nil
	}
	wanted := map[string]*topic{}
	for name := range strings.SplitSeq(types+","+Reset().ID, ",") {
		wanted[name] = s.topics[name]
		if wanted[name] == nil {
			return nil, badRequest("types: %q is not known: write one or more of %s", name, strings.Join(slices.Sorted(maps.Keys(s.topics)), ","))
		}
	}
	return wanted, nil
}

func (s *streamHandler) sendEvents(ctx context.Context, wanted map[string]*topic, lastID uint64, send func(frames string) bool) {
	var polls sync.WaitGroup
	defer polls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	polled := make(chan string)
	for _, t := range wanted {
		if t.poll != nil {
			polls.Go(func() { t.watch(ctx, polled) })
		}
	}
	keepAlive := time.NewTicker(keepAliveInterval)
	defer keepAlive.Stop()
	// The first frame tells the client to reconnect 2 s after a lost connection, and where to resume.
	pendingFrames := fmt.Sprintf("retry: 2000\nid: %d\n\n", lastID)
	for {
		events, nextEventArrived := s.events.eventsAfter(lastID)
		for _, e := range events {
			lastID = e.id
			if wanted[e.name] != nil {
				pendingFrames += fmt.Sprintf("id: %d\n%s", e.id, encodeFrame(e.name, e.data))
			}
		}
		if pendingFrames != "" {
			if sent := send(pendingFrames); !sent {
				return
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-s.events.closed:
			return
		case <-nextEventArrived:
			pendingFrames = ""
		case polledFrame := <-polled:
			pendingFrames = polledFrame
		case <-keepAlive.C:
			pendingFrames = ":\n\n" // an SSE comment, which keeps the connection open
		}
	}
}

func encodeFrame(name string, data any) string {
	text, err := json.Marshal(data)
	if err != nil {
		return fmt.Sprintf(": %s cannot be encoded: %q\n\n", name, err)
	}
	return fmt.Sprintf("event: %s\ndata: %s\n\n", name, text)
}

// topic caches the latest polled value, so that all streams share one poll.
type topic struct {
	Operation
	mu       sync.Mutex
	frame    string // the encoded value; empty if the last poll failed
	nextPoll time.Time
}

func (t *topic) watch(ctx context.Context, frames chan<- string) {
	var sent string
	for {
		current, nextPoll := t.currentFrame(ctx)
		if current != sent && current != "" {
			select {
			case frames <- current:
				sent = current
			case <-ctx.Done():
				return
			}
		}
		select {
		case <-time.After(time.Until(nextPoll)):
		case <-ctx.Done():
			return
		}
	}
}

func (t *topic) currentFrame(ctx context.Context) (string, time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !time.Now().Before(t.nextPoll) {
		t.frame = ""
		if value, err := t.poll(ctx); err == nil {
			t.frame = encodeFrame(t.ID, value)
		}
		t.nextPoll = time.Now().Add(t.interval)
	}
	return t.frame, t.nextPoll
}
