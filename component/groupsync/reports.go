package groupsync

import (
	"context"
	"net/http"
	"time"

	"headgate/group"
	"headgate/internal/health"
)

// reportTimeout is the longest that a hung host can delay the overview.
const reportTimeout = 1500 * time.Millisecond

// Reports exchanges the states of the hosts. Heartbeats carry only what can move a VIP.
type Reports struct {
	// Local must be set before the component starts.
	Local   func(context.Context) health.HostReport
	channel group.Channel
}

func (r *Reports) handler() http.Handler {
	return group.Handler(func(ctx context.Context, _ group.Message[struct{}]) group.Message[health.HostReport] {
		return group.Message[health.HostReport]{Head: r.Local(ctx)}
	})
}

// OfOthers returns the reports by host name. A host that does not respond, or runs an older release, is left out.
func (r *Reports) OfOthers(ctx context.Context) map[string]health.HostReport {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	// Without the VIP process, no other host is known.
	results, _ := group.CallAll(ctx, r.channel, group.NewCall[health.HostReport](r.channel, struct{}{}))
	reports := map[string]health.HostReport{}
	for _, result := range results {
		if result.Err == nil {
			reports[result.Host] = result.Response
		}
	}
	return reports
}
