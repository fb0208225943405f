package symptoms

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
	"headgate/sync/telemetry/traffic"
)

// retriedServices returns some Services with the given counts, and healthy ones with 1000 requests each.
func retriedServices(retried int, counts traffic.ServiceRetries, healthy int) map[string]traffic.ServiceRetries {
	services := map[string]traffic.ServiceRetries{}
	for i := range retried {
		services[fmt.Sprint("retried/", i)] = counts
	}
	for i := range healthy {
		services[fmt.Sprint("healthy/", i)] = traffic.ServiceRetries{Requests: 1000}
	}
	return services
}

func TestOnlyRetriesAcrossManyServicesPointToTheHost(t *testing.T) {
	many := traffic.ServiceRetries{Requests: 100, Retries: 29}
	timeouts := func(requests, count uint64) traffic.ServiceRetries {
		return traffic.ServiceRetries{Requests: requests, Retries: count, ConnectTimeouts: count}
	}
	for name, c := range map[string]struct {
		services map[string]traffic.ServiceRetries
		want     string
	}{
		"packet loss":                  {retriedServices(8, many, 2), "8 of 10 Services in use need 29 retries per 100 requests"},
		"two broken, busy Services":    {retriedServices(2, traffic.ServiceRetries{Requests: 1e6, Retries: 1e6}, 1), ""},
		"a few broken in a large site": {retriedServices(10, many, 90), ""},
		"rare retries everywhere":      {retriedServices(10, traffic.ServiceRetries{Requests: 1000, Retries: 10}, 0), ""},
		"packet loss at a busy site":   {retriedServices(4, timeouts(2000, 30), 0), "4 of 4 Services in use need 1.5 retries per 100"},
		"rare timeouts at a busy site": {retriedServices(4, timeouts(100_000, 30), 0), ""},
		"a quiet site":                 {retriedServices(10, traffic.ServiceRetries{Requests: 4, Retries: 4}, 0), ""},
	} {
		var d RetryDetector
		start := time.Now()
		d.Observe(start, c.services)
		got := strings.Join(d.Observe(start.Add(time.Minute), c.services).Messages(), "")
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestBurstsOfRetriesAreNotReported(t *testing.T) {
	var d RetryDetector
	burst := retriedServices(8, traffic.ServiceRetries{Requests: 100, Retries: 29}, 0)
	now := time.Now()
	for _, services := range []map[string]traffic.ServiceRetries{burst, burst, nil, burst, burst} {
		now = now.Add(40 * time.Second)
		if list := d.Observe(now, services); len(list) > 0 || d.IsWidespread() != (services != nil) {
			t.Errorf("got %v, and widespread is %v", list, d.IsWidespread())
		}
	}
}

func TestALongRolloutIsNotTakenForPacketLoss(t *testing.T) {
	const serviceCount = 4
	services := retriedServices(serviceCount, traffic.ServiceRetries{Requests: 400, Retries: 6, ConnectTimeouts: 6}, 0)
	var d RetryDetector
	now := time.Now()
	// Each Service has the pods from first to last.
	observe := func(first, last int) bool {
		now = now.Add(15 * time.Second)
		var all []*snapshot.EndpointSlice
		for i := range serviceCount {
			key := snapshot.Key{Namespace: "retried", Name: fmt.Sprint(i)}
			slice := &snapshot.EndpointSlice{Key: key, Service: key}
			for pod := first; pod <= last; pod++ {
				address := netip.AddrFrom4([4]byte{10, 0, byte(i), byte(pod)})
				slice.Endpoints = append(slice.Endpoints, snapshot.Endpoint{Addresses: []netip.Addr{address}, Ready: true})
			}
			all = append(all, slice)
		}
		d.ObserveEndpoints(now, sorted.Of(all...))
		return len(d.Observe(now, services)) > 0
	}
	const steps = 20
	for step := range steps {
		if observe(step, step+3) {
			t.Fatalf("step %d of the rollout is reported", step)
		}
	}
	var isReported bool
	for added := range 8 {
		isReported = observe(steps-1, steps+2+added)
	}
	if !isReported {
		t.Error("retries are not reported two minutes after the rollout, while pods are only added")
	}
}
