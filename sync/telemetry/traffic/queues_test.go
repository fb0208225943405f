package traffic

import (
	"context"
	"slices"
	"testing"
)

func TestQueuesOfAllHostsAreAddedUp(t *testing.T) {
	queues := &Queues{
		Host: "new", Local: func(context.Context) []Queue { return []Queue{{"a/web/80", 1}, {"b/web/80", 2}} },
		Channel: recordedHost(`{"head":[{"upstream":"a/web/80","queued":30}]}`),
	}
	for host, want := range map[string][]Queue{
		"": {{"a/web/80", 31}, {"b/web/80", 2}}, "new": {{"b/web/80", 2}, {"a/web/80", 1}}, "old": {{"a/web/80", 30}},
	} {
		if got := queues.Longest(t.Context(), host); !slices.Equal(got, want) {
			t.Errorf("host %q: got %v, want %v", host, got, want)
		}
	}
}
