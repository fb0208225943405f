package traffic

import (
	"bytes"
	"encoding/json"
	"maps"
	"strings"
	"time"

	"headgate/gateway/model"
)

// stepsPerPeriod divides time into minutes. An endpoint's samples cover the current minute and the one before it.
const stepsPerPeriod = 6

// upstreamReport is what one nginx worker has seen in one second; see lua/headgate/telemetry/upstream_report.lua.
type upstreamReport struct {
	Second   int64                                      `json:"second"` // Unix time
	Retries  map[model.UpstreamID]uint64                `json:"retries"`
	Timeouts map[model.UpstreamID]uint64                `json:"timeouts"`
	Samples  map[model.UpstreamID]map[string][5]float64 `json:"samples"` // by upstream and address
}

// Samples sums up the sampled requests of an endpoint. A request that is retried counts for each endpoint that it has tried.
type Samples struct {
	// Tries also counts the requests whose clients left at once, which are neither answers nor errors.
	Tries, Answers, Errors float64
	// LastAnswer and LastError are Unix times, or 0.
	LastAnswer, LastError int64

	seconds, timed float64 // the total time until the headers, and the number of responses in that total
}

func (s Samples) plus(other Samples) Samples {
	return Samples{
		Tries: s.Tries + other.Tries, Answers: s.Answers + other.Answers, Errors: s.Errors + other.Errors,
		LastAnswer: max(s.LastAnswer, other.LastAnswer), LastError: max(s.LastError, other.LastError),
		seconds: s.seconds + other.seconds, timed: s.timed + other.timed,
	}
}

// IsAnswering reports whether the samples have an answer, and no later error. The order within a second is unknown, so an answer wins.
func (s Samples) IsAnswering() bool { return s.Answers > 0 && s.LastAnswer >= s.LastError }

// LatencyMs returns the mean time until the response headers, or nil without a response.
func (s Samples) LatencyMs() *float64 {
	if s.timed == 0 {
		return nil
	}
	return new(round(1000*s.seconds/s.timed, 10))
}

// samplesByUpstream holds the samples of each upstream's endpoints, by address.
type samplesByUpstream map[model.UpstreamID]map[string]Samples

type upstreamHistory struct {
	retries map[uint32]map[string]ServiceRetries // by step and Service
	samples map[uint32]samplesByUpstream         // by period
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
		*h = upstreamHistory{retries: map[uint32]map[string]ServiceRetries{}, samples: map[uint32]samplesByUpstream{}}
	}
	for _, report := range reports {
		h.add(stepOf(time.Unix(min(report.Second, now.Unix()), 0)), report)
	}
	// The differences are unsigned, so entries from the future also expire, after the clock was set back.
	currentStep := stepOf(now)
	maps.DeleteFunc(h.retries, func(step uint32, _ map[string]ServiceRetries) bool { return currentStep-step >= windowSteps })
	maps.DeleteFunc(h.samples, func(period uint32, _ samplesByUpstream) bool {
		return currentStep/stepsPerPeriod-period > 1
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
	period := step / stepsPerPeriod
	if h.samples[period] == nil {
		h.samples[period] = samplesByUpstream{}
	}
	for upstream, byAddress := range report.Samples {
		if h.samples[period][upstream] == nil {
			h.samples[period][upstream] = map[string]Samples{}
		}
		sums := h.samples[period][upstream]
		for address, fields := range byAddress {
			added := Samples{seconds: fields[0], timed: fields[1], Tries: fields[2], Answers: fields[3], Errors: fields[4]}
			if added.Answers > 0 {
				added.LastAnswer = report.Second
			}
			if added.Errors > 0 {
				added.LastError = report.Second
			}
			sums[address] = sums[address].plus(added)
		}
	}
}

// Samples returns the samples of an upstream from the last one to two minutes, by address.
func (m *Meter) Samples(upstream model.UpstreamID) map[string]Samples {
	m.mu.RLock()
	defer m.mu.RUnlock()
	sums := map[string]Samples{}
	for _, period := range m.upstreams.samples {
		for address, samples := range period[upstream] {
			sums[address] = sums[address].plus(samples)
		}
	}
	return sums
}

// AnsweringUpstreams applies Samples.IsAnswering to the sum of each upstream's endpoints.
func (m *Meter) AnsweringUpstreams() map[model.UpstreamID]bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	totals := map[model.UpstreamID]Samples{}
	for _, period := range m.upstreams.samples {
		for upstream, byAddress := range period {
			for _, samples := range byAddress {
				totals[upstream] = totals[upstream].plus(samples)
			}
		}
	}
	answering := map[model.UpstreamID]bool{}
	for upstream, total := range totals {
		if total.IsAnswering() {
			answering[upstream] = true
		}
	}
	return answering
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
