package daemon

import (
	"context"
	"slices"
	"time"

	"headgate/api/vipclient"
	"headgate/internal/tick"
	"headgate/vip/speaker"
)

// handoverInterval is how often the VIP process is asked while this host is about to give way.
const handoverInterval = 250 * time.Millisecond

// closeIdleAfterGivingWay reloads nginx once after this host has left all its addresses to a healthier one. It runs until ctx ends.
//
// A planned move keeps open connections on the old host. A client with a keep-alive connection would therefore go on getting the responses
// of the faulty host, such as 502, for minutes. A reload lets requests and WebSockets finish, but makes such clients connect again.
func (rp *reporter) closeIdleAfterGivingWay(ctx context.Context) error {
	var handled tenure
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-rp.grading.faulty:
		case <-again:
		}
		again = nil
		limited, cancel := context.WithTimeout(ctx, processTimeout)
		s, err := vipclient.Ask(limited, vipclient.PathsOf(rp.env.config))
		cancel()
		if err != nil || !hasHealthierPartner(s.Status) {
			continue
		}
		switch current, active := tenureOf(s); {
		case active:
			again = tick.After(handoverInterval)
		case current.activations > 0 && current != handled:
			handled = current
			rp.env.log.Info("reloading the proxy, so that clients with keep-alive connections move to a healthier host")
			if err := rp.plane.proxy.Reload(ctx); err != nil {
				rp.env.log.Warn("keep-alive connections stay on this host", "err", err)
			}
		}
	}
}

func hasHealthierPartner(s speaker.Status) bool {
	return s.Grade.IsFault() && slices.ContainsFunc(s.Members, func(m speaker.MemberStatus) bool {
		return m.ServesBetter || m.Grade.Grade.Level() < s.Grade.Grade.Level()
	})
}

// tenure changes whenever this host takes an address, and so may get new connections.
type tenure struct {
	pid         int // of the VIP process
	activations uint64
}

// tenureOf also reports whether the host has an address now.
func tenureOf(s vipclient.Status) (t tenure, active bool) {
	t.pid = s.PID
	for _, vip := range s.VIPs {
		t.activations += vip.Moves
		active = active || vip.State == speaker.Active
	}
	return t, active
}
