package kubewatch

import (
	"time"

	"headgate/internal/retry"
)

const (
	firstRenewalPause = 2 * time.Second
	// maxRenewalPause equals the longest backoff of an informer.
	maxRenewalPause = time.Minute
)

// renewalPause spaces out the sessions that faults cause. Each one lists the whole cluster, which could keep an overloaded API server from
// recovering. The pause counts from the start of the previous such session, so it has passed by the end of a long outage.
type renewalPause struct {
	length time.Duration
	endsAt time.Time
}

func (p *renewalPause) remaining() time.Duration { return time.Until(p.endsAt) }

func (p *renewalPause) begin() {
	if wasCalm := time.Since(p.endsAt) > maxRenewalPause; wasCalm {
		p.length = 0
	}
	p.length = retry.Backoff{Initial: firstRenewalPause, Max: maxRenewalPause}.Next(p.length)
	p.endsAt = time.Now().Add(p.length)
}
