package main

import (
	"context"
	"fmt"
	"maps"
	"testing"
	"time"

	"headgate/bench/figure"
	"headgate/bench/stage"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/viplab"
)

// measureUpdates measures how long it takes to load 1,000 TCP services into the kernel, and to remove one pod from one service.
// The time runs from the daemon's request until the VIP process, which programs the kernel, confirms the change.
func measureUpdates(ctx context.Context, b *bench) error {
	const count, changes = 1000, 21
	loads := 3
	if stage.Quick() {
		loads = 1
	}
	var services []forward.Service
	for i := range count {
		// The services share 50 IP addresses. The numbers 50 to 59 are the last octets of the ten pods' addresses.
		services = append(services, viplab.Service(model.TCP, viplab.Address4(120+i%50), uint16(1000+i), 50, 51, 52, 53, 54, 55, 56, 57, 58, 59))
	}
	var full, delta []float64
	//nolint:contextcheck // the lab takes the context from t
	err := stage.Within(ctx, func(t testing.TB) {
		l := viplab.New(t, viplab.Config{Binary: b.headgate, Proxy: viplab.Assemble(t, b.headgate), Hosts: []string{"a"}, Pool: true})
		l.Start(t)
		h := l.Hosts[0]
		set := func(d forward.Desired) float64 {
			<-time.After(50 * time.Millisecond) // Pause, so that each change is handled separately.
			began := time.Now()
			h.Daemon(t).Set(ctx, d)
			took := time.Since(began)
			if s := h.Status(t).Services; !d.Empty() && (s == nil || s.InKernel != count || len(s.Problems) > 0) {
				t.Fatalf("the services are not in the kernel: %+v", s)
			}
			return figure.Milliseconds(took)
		}
		d := viplab.Desire(services...)
		for range loads {
			set(forward.Desired{})
			full = append(full, set(d))
		}
		l.Settled(t)
		for _, s := range services[:changes] {
			s.Peers, d.Services = s.Peers[1:], maps.Clone(d.Services)
			d.Services[s.Key] = &s
			delta = append(delta, set(d))
		}
	})
	if err != nil {
		return err
	}
	all, one := figure.SpreadOf(full), figure.SpreadOf(delta)
	b.result["full_ms"], b.result["delta_ms"] = all.Median, one.Median
	_, err = fmt.Fprintf(b.out, "\n%d services of 10 pods: all loaded in %.0f ms (at most %.0f), one pod removed in %.1f ms (at most %.1f)\n", count, all.Median, all.Max, one.Median, one.Max)
	return err
}
