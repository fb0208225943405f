// Package resources watches the finite resources of the host, such as connections, conntrack entries and disk space, so that operators
// are warned before one runs out. kinds.go lists them. This component samples them in the background, and publishes the newest sample in
// the status and as Prometheus gauges. It only observes: the limits are enforced by the proxy and the kernel.
package resources

//go:generate go test . -run TestAlertRulesMatchTheList -update

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"headgate/api/admin"
	"headgate/component"
	"headgate/internal/tick"
)

const (
	procDir        = "/proc"
	sampleInterval = 2 * time.Second
	// A busy proxy may miss a request. Its last report is then used for up to this long.
	maxReportAge = 30 * time.Second
)

// Component returns the monitor of the host's resources.
func Component(h *component.Host) component.Component {
	c := component.Component{Name: "resources"}
	for _, g := range gauges() {
		c.MetricDocs = append(c.MetricDocs, admin.MetricDoc{Name: g.name, Kind: "gauge", Label: "resource, name", Help: g.help})
	}
	if h.Private {
		return c
	}
	m := &monitor{host: h}
	m.newest.Store(new([]admin.Resource))
	m.busiest.Store(new(busiestEndpoint))
	m.conntrackUsers.Store(new(map[string]int64))
	c.Tasks = []component.Task{{Run: m.sampleResources}, {Run: m.scanSockets}}
	c.Status = m.fillStatus
	c.Metrics = m
	return c
}

type monitor struct {
	host            *component.Host
	newest          atomic.Pointer[[]admin.Resource]
	busiest         atomic.Pointer[busiestEndpoint]
	conntrackUsers  atomic.Pointer[map[string]int64]
	droppedLogLines atomic.Uint64
}

func (m *monitor) sampleResources(ctx context.Context) error {
	var s sample
	var reported time.Time
	for {
		requestCtx, cancel := context.WithTimeout(ctx, sampleInterval)
		report, err := m.host.Proxy.Resources(requestCtx)
		cancel()
		if err == nil {
			reported = time.Now()
		} else if time.Since(reported) < maxReportAge {
			report = s.proxy
		}
		s = sample{proc: procDir, config: m.host.CurrentConfig(), proxy: report, busiest: *m.busiest.Load()}
		s.conntrackUsers = *m.conntrackUsers.Load()
		if result := m.host.Loop().Result; result != nil {
			s.model = result.Model
		}
		m.newest.Store(new(s.resources()))
		m.droppedLogLines.Store(report.DroppedLogLines)
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(sampleInterval):
		}
	}
}

func (m *monitor) fillStatus(s *admin.Status) {
	s.Resources = *m.newest.Load()
	s.Proxy.DroppedLogLines = m.droppedLogLines.Load()
}

type gauge struct {
	name, help string
	value      func(admin.Resource) int64
}

func gauges() []gauge {
	return []gauge{
		{
			name: "headgate_resource_used", help: "Amount of a finite resource that is in use, in bytes or as a count.",
			value: func(r admin.Resource) int64 { return r.Used },
		},
		{
			name: "headgate_resource_limit", help: "Amount of a finite resource that can be used, in the same unit.",
			value: func(r admin.Resource) int64 { return r.Limit },
		},
		{
			name: "headgate_resource_exhausted", help: "1 while the host rejects traffic for lack of the resource.",
			value: func(r admin.Resource) int64 {
				if r.State == admin.ResourceExhausted {
					return 1
				}
				return 0
			},
		},
	}
}

func (g gauge) description() *prometheus.Desc {
	return prometheus.NewDesc(g.name, g.help, []string{"resource", "name"}, nil)
}

func (m *monitor) Describe(out chan<- *prometheus.Desc) {
	for _, g := range gauges() {
		out <- g.description()
	}
}

func (m *monitor) Collect(out chan<- prometheus.Metric) {
	resources := *m.newest.Load()
	for _, g := range gauges() {
		description := g.description()
		for _, r := range resources {
			out <- prometheus.MustNewConstMetric(description, prometheus.GaugeValue, float64(g.value(r)), r.Kind, r.Name)
		}
	}
}
