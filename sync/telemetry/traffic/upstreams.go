package traffic

import (
	"bytes"
	"encoding/json"
	"maps"
	"strings"
	"time"

	"headgate/gateway/model"
)

// latencyStepsPerPeriod divides time into minutes. An endpoint's latency covers the current minute and the one before it.
const latencyStepsPerPeriod = 6

// upstreamReport is what one nginx worker has seen in one second; see lua/headgate/telemetry/upstream_report.lua.
type upstreamReport struct {
	Second   int64                                      `json:"second"` // Unix time
	Retries  map[model.UpstreamID]uint64                `json:"retries"`
	Timeouts map[model.UpstreamID]uint64                `json:"timeouts"`
	Samples  map[model.UpstreamID]map[string]latencySum `json:"samples"` // by upstream and address
}

// latencySum holds the sum of the seconds, and the number of samples.
type latencySum [2]float64

type endpointKey struct {
	upstream model.UpstreamID
	address  string
}

type upstreamHistory struct {
	retries   map[uint32]map[string]ServiceRetries  // by step and Service
	latencies map[uint32]map[endpointKey]latencySum // by period
}

// addUpstreamReports skips all lines of other kinds.
func (m *Meter) addUpstreamReports(now time.Time, lines []byte) {
	var reports []upstreamReport
	for line := range bytes.Lines(lines) {
		var report upstreamReport
		if text, found := bytes.CutPrefix(line, []byte("upstreams ")); found && json.Unmarshal(text, &report) == nil {
			reports = append(reports, report)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	h := &m.upstreams
	if h.retries == nil {
		*h = upstreamHistory{retries: map[uint32]map[string]ServiceRetries{}, latencies: map[uint32]map[endpointKey]latencySum{}}
	}
	for _, report := range reports {
		h.add(stepOf(time.Unix(min(report.Second, now.Unix()), 0)), report)
	}
	// The differences are unsigned, so entries from the future also expire, after the clock was set back.
	currentStep := stepOf(now)
	maps.DeleteFunc(h.retries, func(step uint32, _ map[string]ServiceRetries) bool { return currentStep-step >= windowSteps })
	maps.DeleteFunc(h.latencies, func(period uint32, _ map[endpointKey]latencySum) bool {
		return currentStep/latencyStepsPerPeriod-period > 1
	})
}

func (h *upstreamHistory) add(step uint32, report upstreamReport) {
	if h.retries[step] == nil {
		h.retries[step] = map[string]ServiceRetries{}
	}
	for upstream, count := range report.Retries {
		service := upstream.Service()
		h.retries[step][service] = h.retries[step][service].plus(ServiceRetries{Retries: count, ConnectTimeouts: report.Timeouts[upstream]})
	}
	period := step / latencyStepsPerPeriod
	if h.latencies[period] == nil {
		h.latencies[period] = map[endpointKey]latencySum{}
	}
	for upstream, byAddress := range report.Samples {
		for address, added := range byAddress {
			key := endpointKey{upstream, address}
			sum := h.latencies[period][key]
			h.latencies[period][key] = latencySum{sum[0] + added[0], sum[1] + added[1]}
		}
	}
}

// LatencyMs returns the mean time until an endpoint's response headers, in the samples of the last one to two minutes. It is nil without
// a sample.
func (m *Meter) LatencyMs(upstream model.UpstreamID, address string) *float64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	var seconds, samples float64
	for _, sums := range m.upstreams.latencies {
		sum := sums[endpointKey{upstream, address}]
		seconds += sum[0]
		samples += sum[1]
	}
	if samples == 0 {
		return nil
	}
	return new(round(1000*seconds/samples, 10))
}

// ServiceRetries counts the requests and retries of one Service in the current window.
type ServiceRetries struct {
	Requests, Retries uint64
	// ConnectTimeouts counts those of the retries that follow a connection attempt without an answer within reach.connectTimeout.
	ConnectTimeouts uint64
}

func (s ServiceRetries) plus(other ServiceRetries) ServiceRetries {
	return ServiceRetries{s.Requests + other.Requests, s.Retries + other.Retries, s.ConnectTimeouts + other.ConnectTimeouts}
}

// Retries returns the counts of each Service that has requests, by "namespace/name". If fewer than minRetried Services have retries, it
// returns nil, and saves the walk over all routes.
func (m *Meter) Retries(minRetried int) map[string]ServiceRetries {
	m.mu.RLock()
	defer m.mu.RUnlock()
	retries := map[string]ServiceRetries{}
	for _, byService := range m.upstreams.retries {
		for service, count := range byService {
			retries[service] = retries[service].plus(count)
		}
	}
	if len(retries) < minRetried {
		return nil
	}
	services := map[string]ServiceRetries{}
	for label, steps := range m.routes {
		route := ParseLabel(label)
		if route.Service == "" {
			continue
		}
		namespace, _, _ := strings.Cut(route.Object, "/")
		namespace, name := model.Source{Namespace: namespace, Service: route.Service}.ServiceName()
		service := namespace + "/" + name
		requests := uint64(ring(steps[:]).sumWindow(stepOf(m.polledAt)).Requests)
		services[service] = retries[service].plus(ServiceRetries{Requests: services[service].Requests + requests})
	}
	return services
}
