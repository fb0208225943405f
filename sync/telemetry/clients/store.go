package clients

import (
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

const (
	stepSeconds    = 10
	stepsPerMinute = 60 / stepSeconds
	keptSteps      = 10 * stepsPerMinute
)

// quota limits the samples of one step.
type quota struct{ ofRoute, ofHost int }

// The view of ten minutes has ten times as many steps, so older steps need fewer samples. A store holds at most 55,000.
func quotaAt(ageInSteps uint32) quota {
	if ageInSteps <= stepsPerMinute {
		return quota{ofRoute: 200, ofHost: 4000}
	}
	return quota{ofRoute: 30, ofHost: 500}
}

// step has the samples of ten seconds, by the label of their route.
type step map[string][]sample

// Store holds this host's samples of the last ten minutes. The zero value is ready to use. It is safe for concurrent use.
type Store struct {
	mu    sync.RWMutex
	steps map[uint32]step // by Unix time divided by stepSeconds
	// samplingSince is the first poll, or the time of an earlier sample that the proxy had queued.
	samplingSince time.Time
	pollErr       error
}

// Add records the outcome of a poll of the proxy. Call it every few seconds, also without a report, so that old samples expire.
func (st *Store) Add(now time.Time, report []byte, pollErr error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.pollErr = pollErr
	if st.steps == nil {
		st.steps, st.samplingSince = map[uint32]step{}, now
	}
	currentStep := stepOf(now)
	decodeSamples(report, func(second uint32, label []byte, s sample) {
		number := min(second/stepSeconds, currentStep)
		if st.steps[number] == nil {
			st.steps[number] = step{}
		}
		st.steps[number][string(label)] = append(st.steps[number][string(label)], s)
		if at := time.Unix(int64(second), 0); at.Before(st.samplingSince) {
			st.samplingSince = at
		}
	})
	for number, samples := range st.steps {
		if age := currentStep - number; age > keptSteps { // unsigned, so steps also expire after the clock was set back
			delete(st.steps, number)
		} else if q := quotaAt(age); samples.exceeds(q) {
			st.steps[number] = samples.thinned(q)
		}
	}
}

func stepOf(t time.Time) uint32 { return uint32(t.Unix() / stepSeconds) }

func (s step) exceeds(q quota) bool {
	total := 0
	for _, samples := range s {
		total += len(samples)
		if len(samples) > q.ofRoute || total > q.ofHost {
			return true
		}
	}
	return false
}

// fairShare returns the number of samples that each route may keep. What quiet routes leave unused goes to the others. With more routes
// than samples, it is a fraction.
func (s step) fairShare(q quota) float64 {
	left, routes := float64(q.ofHost), float64(len(s))
	for _, samples := range slices.SortedFunc(maps.Values(s), func(a, b []sample) int { return len(a) - len(b) }) {
		if float64(len(samples)) > left/routes {
			return min(left/routes, float64(q.ofRoute))
		}
		left -= float64(len(samples))
		routes--
	}
	return float64(q.ofRoute)
}

// thinned keeps each sample with a probability in proportion to its share of its route's requests and time, and raises its weight to
// match. The choice is systematic and in the order of the addresses, which leaves the share of each address and network nearly exact.
func (s step) thinned(q quota) step {
	limit := s.fairShare(q)
	kept := step{}
	credit := rand.Float64() //nolint:gosec // statistics, not security
	for label, samples := range s {
		if float64(len(samples)) <= limit {
			kept[label] = samples
			continue
		}
		var total load
		for _, one := range samples {
			total.add(one.load())
		}
		slices.SortFunc(samples, func(a, b sample) int { return a.address.Compare(b.address) })
		for _, one := range samples {
			probability := min(1, limit*one.load().meanShareOf(total))
			if credit += probability; credit >= 1 {
				credit--
				one.weight /= float32(probability)
				kept[label] = append(kept[label], one)
			}
		}
	}
	return kept
}
