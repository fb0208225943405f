package traffic

import (
	"cmp"
	"context"
	"net/http"
	"slices"

	"headgate/gateway/model"
	"headgate/group"
)

const listedQueues = 20

// Queue counts the requests that wait for a free pod of a Service port. They appear in no other figure until they have ended.
type Queue struct {
	Upstream model.UpstreamID `json:"upstream"`
	Queued   int              `json:"queued"`
}

// Queues adds up the queues of all edge hosts. It is safe for concurrent use.
type Queues struct {
	Host    string
	Channel group.Channel
	// Local returns the queues of this host in which requests wait.
	Local func(context.Context) []Queue
}

// Handler answers the other hosts.
func (q *Queues) Handler() http.Handler {
	return group.Handler(func(ctx context.Context, _ group.Message[struct{}]) group.Message[[]Queue] {
		return group.Message[[]Queue]{Head: longest(q.Local(ctx))}
	})
}

// Longest covers the whole group, or one host if onlyHost is set. A host that does not respond is left out.
func (q *Queues) Longest(ctx context.Context, onlyHost string) []Queue {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	others, _ := q.Channel.Members(ctx) // Without the VIP process, no other host is known.
	hosts := slices.DeleteFunc(append(others, q.Host), func(host string) bool { return onlyHost != "" && host != onlyHost })
	results := group.CallHosts(ctx, hosts, func(ctx context.Context, host string) ([]Queue, error) {
		if host == q.Host {
			return q.Local(ctx), nil
		}
		return group.NewCall[[]Queue](q.Channel, struct{}{})(ctx, host)
	})
	sums := map[model.UpstreamID]int{}
	for _, result := range results {
		for _, queue := range result.Response {
			sums[queue.Upstream] += queue.Queued
		}
	}
	var all []Queue
	for upstream, queued := range sums {
		all = append(all, Queue{Upstream: upstream, Queued: queued})
	}
	return longest(all)
}

func longest(queues []Queue) []Queue {
	slices.SortFunc(queues, func(a, b Queue) int { return cmp.Or(b.Queued-a.Queued, cmp.Compare(a.Upstream, b.Upstream)) })
	return queues[:min(len(queues), listedQueues)]
}
