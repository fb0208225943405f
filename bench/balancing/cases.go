package main

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// slots is how many requests a pod works on at once. Further requests wait in the pod's queue.
const slots = 2

// workload is one case of the benchmark. Its times are in seconds, before options.timeScale.
type workload struct {
	key, title string
	pods       int // at the start
	// Requests arrive at random for `seconds`. They use the fraction `load` of the capacity that the pods have at the start.
	seconds, load float64
	// The work of a request is log-normal, with this mean and this standard deviation of its logarithm.
	meanWork, sigma float64

	// The last of the original pods is slowFactor times slower, or it responds to the longest failedShare of the requests with 500 at
	// once, like a pod that has lost its database.
	slowFactor, failedShare float64

	// Each original pod holds idlePerPod idle connections of one kind.
	idle idleKind

	// Either addedPods join as the requests begin, or all pods are replaced, one every replaceEvery seconds.
	addedPods    int
	replaceEvery float64
	// A new pod is coldFactor times slower for coldSeconds.
	coldFactor, coldSeconds float64
}

type idleKind int

const (
	noIdleConnections idleKind = iota
	webSockets
	longPolls
)

const idlePerPod = 100

// patienceSeconds is how long clients wait after the last arrival. A request that is still open then counts with the time until then.
func (w workload) patienceSeconds() float64 { return w.seconds / 3 }

func workloads() []workload {
	return []workload{
		{key: "uneven", title: "uneven work", pods: 8, seconds: 90, load: 0.8, meanWork: 1.5, sigma: 1.2},
		{key: "slow", title: "one slow pod", pods: 8, seconds: 90, load: 0.75, meanWork: 1.5, sigma: 1.2, slowFactor: 3},
		{
			key: "cold", title: "a cold pod", pods: 3, seconds: 40, load: 0.6, meanWork: 0.3, sigma: 0.8,
			addedPods: 1, coldFactor: 5, coldSeconds: 30,
		},
		{
			key: "websockets", title: "a new pod beside WebSockets", pods: 2, seconds: 40, load: 0.6, meanWork: 0.3, sigma: 0.8,
			idle: webSockets, addedPods: 1, coldFactor: 2, coldSeconds: 30,
		},
		{
			key: "doubled", title: "twice the pods beside WebSockets", pods: 3, seconds: 40, load: 0.9, meanWork: 0.3, sigma: 0.8,
			idle: webSockets, addedPods: 3, coldFactor: 2, coldSeconds: 30,
		},
		{
			key: "rollout", title: "a rollout beside long polls", pods: 3, seconds: 40, load: 0.6, meanWork: 0.3, sigma: 0.8,
			idle: longPolls, replaceEvery: 12, coldFactor: 2, coldSeconds: 12,
		},
		{key: "failing", title: "a pod that fails at once", pods: 8, seconds: 90, load: 0.75, meanWork: 1.5, sigma: 1.2, failedShare: 1},
		{key: "flaky", title: "a pod that fails 30 % at once", pods: 4, seconds: 90, load: 0.5, meanWork: 0.2, sigma: 1.5, failedShare: 0.3},
	}
}

func selectWorkloads(keys string) ([]workload, error) {
	all := workloads()
	if keys == "" {
		return all, nil
	}
	var selected []workload
	for key := range strings.SplitSeq(keys, ",") {
		i := slices.IndexFunc(all, func(w workload) bool { return w.key == key })
		if i < 0 {
			return nil, fmt.Errorf("-only: there is no case %q; see bench/balancing/cases.go", key)
		}
		selected = append(selected, all[i])
	}
	return selected, nil
}

// totalPods includes the pods that join later.
func (w workload) totalPods() int {
	if w.replaceEvery > 0 {
		return 2 * w.pods
	}
	return w.pods + w.addedPods
}

// capacity is how many seconds of work the original pods do in a second.
func (w workload) capacity() float64 {
	lastPod := 1 / max(w.slowFactor, 1)
	if w.failedShare == 1 {
		lastPod = 0
	}
	return slots * (float64(w.pods-1) + lastPod)
}

// leastFailedWork is the quantile of the work from which the failing pod fails, in seconds. It is infinite if no pod fails.
func (w workload) leastFailedWork() float64 {
	deviations := math.Sqrt2 * math.Erfinv(1-2*w.failedShare)
	return w.meanWork * math.Exp(w.sigma*deviations-w.sigma*w.sigma/2)
}

// arrival is one request. `at` counts from the start of the case.
type arrival struct{ at, work time.Duration }

// arrivals returns the requests in the order of their times. Their work is scaled, so that every seed has exactly the same load.
func (w workload) arrivals(seed int, scale clock) []arrival {
	const longestWork = 30 // times the mean
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	count := int(w.load * w.capacity() * w.seconds / w.meanWork)
	times, work, totalWork := make([]float64, count), make([]float64, count), 0.0
	for i := range count {
		times[i] = random.Float64() * w.seconds
		work[i] = min(math.Exp(w.sigma*random.NormFloat64()-w.sigma*w.sigma/2), longestWork)
		totalWork += work[i]
	}
	slices.Sort(times)
	list := make([]arrival, count)
	for i := range list {
		list[i] = arrival{at: scale.duration(times[i]), work: scale.duration(work[i] * w.meanWork * float64(count) / totalWork)}
	}
	return list
}

// clock is options.timeScale. It converts between the seconds of a workload and real time.
type clock float64

func (c clock) duration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(c) * float64(time.Second))
}

func (c clock) seconds(d time.Duration) float64 { return d.Seconds() / float64(c) }
