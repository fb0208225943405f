package luastate

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// The defaults that the Lua code applies if an upstream sets nothing (see model.Limits, model.Ejection and model.RetryBudget).
const (
	defaultQueueTimeout        = time.Second
	defaultEjectFailures       = 3
	defaultEjectBase           = 5 * time.Second
	defaultEjectMax            = 300 * time.Second
	defaultRetryBudgetPercent  = 20
	defaultMinRetriesPerSecond = 3
)

// describeUpstream turns the JSON that nginx gets for an upstream (a Service port) into human-readable settings, most of which are named
// after their annotations. The result has one Part, or section, for the upstream itself, followed by parts for its clusters and endpoints.
//
// The functions in this file use these helpers:
//   - read[T] decodes one field of a JSON object, and returns the zero value if the field is missing. readOr takes a fallback instead.
//   - Settings.Add takes a setting's name, its value and its default value.
//   - filter.Number(n, text) formats n, or returns text if n is 0.
func describeUpstream(upstream fields) []Part {
	var settings filter.Settings
	algorithm := readOr(upstream, fieldAlgorithm, string(model.RoundRobin))
	if algorithm == string(model.ConsistentHash) {
		algorithm = "consistent hash"
	}
	settings = settings.Add("load-balance", algorithm, string(model.RoundRobin))
	settings = settings.Add("upstream-hash-by", formatHashKey(read[[][]string](upstream, fieldHash)), "")
	settings = settings.Add("upstream-hash-by-subset-size", filter.Number(read[int64](upstream, fieldSubset), ""), "")
	settings = settings.Add("compat.ingressNginx.sameEndpoints", strconv.FormatBool(read[bool](upstream, fieldSameEndpoints)), "false")
	settings = append(settings, describeCookie(upstream)...)
	settings = settings.Add("sessionAffinityConfig.clientIP.timeoutSeconds", filter.Number(read[int64](upstream, fieldClientIP), ""), "")
	settings = append(settings, describeLimits(read[fields](upstream, fieldLimits))...)
	settings = append(settings, describeEjection(read[fields](upstream, fieldEjection))...)
	settings = append(settings, describeRetryBudget(read[fields](upstream, fieldBudget))...)
	settings = settings.Add("headgate.io/slow-start", filter.Milliseconds(read[int64](upstream, fieldSlowStartMs)), "0s")
	// AddComputed marks values that headgate computes and users do not set. They are reported only when they change.
	settings = settings.AddComputed("reach.connectTimeout", filter.Milliseconds(read[int64](upstream, fieldReconnectMs)))
	hasBackupEndpoints := read[bool](upstream, fieldReserve) // Requests go to the Service's ClusterIP, and the pods are only a fallback.
	settings = settings.AddComputed("endpoints in reserve", strconv.FormatBool(hasBackupEndpoints))
	settings = settings.AddComputed("endpoints that are not pods", strconv.FormatBool(read[bool](upstream, fieldOutside)))
	return slices.Concat([]Part{{Settings: settings}}, describeClusters(upstream), describePeers(upstream))
}

// describeRetryBudget describes the retry budget, which limits retries to a percentage of the requests.
func describeRetryBudget(budget fields) filter.Settings {
	percentage := strconv.FormatInt(readOr[int64](budget, fieldPercent, defaultRetryBudgetPercent), 10) + "%"
	if read[bool](budget, fieldUnlimited) {
		percentage = "off"
	}
	minRetries := readOr[int64](budget, fieldMinRetriesPerSecond, defaultMinRetriesPerSecond)
	return filter.Settings{}.
		Add("headgate.io/retry-budget", percentage, strconv.Itoa(defaultRetryBudgetPercent)+"%").
		Add("retries a second that are always allowed", strconv.FormatInt(minRetries, 10), strconv.Itoa(defaultMinRetriesPerSecond))
}

// formatHashKey formats the parts of a hash key in the syntax of the annotation upstream-hash-by, such as "$http_x_user".
// Each part is a pair of a kind and a name; in this example, model.HashHeader and "x-user".
func formatHashKey(parts [][]string) string {
	var b strings.Builder
	for _, part := range parts {
		kind := model.HashKind(elementAt(part, 0))
		name := elementAt(part, 1)
		switch kind {
		case model.HashLiteral:
			b.WriteString(name)
		case model.HashVariable:
			b.WriteString("$" + name)
		case model.HashHeader:
			b.WriteString("$http_" + strings.ReplaceAll(name, "-", "_"))
		case model.HashCookie:
			b.WriteString("$cookie_" + name)
		case model.HashArgument:
			b.WriteString("$arg_" + name)
		default:
			b.WriteString("$" + string(kind) + "_" + name)
		}
	}
	return b.String()
}

// describeCookie describes cookie-based session affinity. Settings.AddSecret adds a setting whose value is never shown.
func describeCookie(upstream fields) filter.Settings {
	cookie := read[fields](upstream, fieldCookie)
	if cookie == nil {
		return filter.Settings{}.Add("affinity", "", "")
	}
	settings := filter.Settings{}.Add("affinity", "cookie", "")
	mode := "balanced"
	if read[bool](cookie, fieldPersistent) {
		mode = "persistent"
	}
	settings = settings.Add("affinity-mode", mode, "balanced")
	settings = settings.Add("session-cookie-name", readOr(cookie, fieldName, "INGRESSCOOKIE"), "INGRESSCOOKIE")
	settings = settings.AddSecret("key of the session cookie", read[string](cookie, fieldKey))
	settings = settings.Add("session-cookie-path", read[string](cookie, fieldPath), "")
	settings = settings.Add("session-cookie-domain", read[string](cookie, fieldDomain), "")
	settings = settings.Add("session-cookie-expires", filter.Number(read[int64](cookie, fieldExpires), ""), "")
	settings = settings.Add("session-cookie-max-age", filter.Number(read[int64](cookie, fieldMaxAge), ""), "")
	settings = settings.Add("session-cookie-samesite", read[string](cookie, fieldSameSite), "")
	settings = settings.Add("session-cookie-conditional-samesite-none", strconv.FormatBool(read[bool](cookie, fieldConditionalNone)), "false")
	secure := ""
	if _, isSet := cookie[fieldSecure]; isSet {
		secure = strconv.FormatBool(read[bool](cookie, fieldSecure))
	}
	settings = settings.Add("session-cookie-secure", secure, "")
	settings = settings.Add("mark of the canary in the cookie", read[string](cookie, fieldCanaryPrefix), "")
	settings = settings.Add("port of the backend in cookies of ingress-nginx", read[string](cookie, fieldBackendPort), "")
	return settings.Add("session-cookie-change-on-failure", strconv.FormatBool(read[bool](cookie, fieldChangeOnFailure)), "false")
}

func describeLimits(limits fields) filter.Settings {
	requestsPerPeer := read[int64](limits, fieldRequestsPerPeer)
	queueSize := read[int64](limits, fieldQueue)
	queueTimeoutMs := readOr(limits, fieldQueueMs, defaultQueueTimeout.Milliseconds())
	requests := read[int64](limits, fieldRequests)
	return filter.Settings{}.
		Add("headgate.io/max-requests-per-peer", filter.Number(requestsPerPeer, ""), "").
		Add("headgate.io/queue", filter.Number(queueSize, "0"), "0").
		Add("headgate.io/queue-timeout", filter.Milliseconds(queueTimeoutMs), timeText(defaultQueueTimeout)).
		Add("headgate.io/max-requests", filter.Number(requests, ""), "")
}

// describeEjection describes when a failing endpoint is temporarily taken out of load balancing.
func describeEjection(ejection fields) filter.Settings {
	isEnabled := !read[bool](ejection, fieldOff)
	failures := readOr[int64](ejection, fieldFailures, defaultEjectFailures)
	baseMs := readOr(ejection, fieldBaseMs, defaultEjectBase.Milliseconds())
	maxMs := readOr(ejection, fieldMaxMs, defaultEjectMax.Milliseconds())
	var statuses []string
	for _, status := range read[[]int](ejection, fieldStatuses) {
		statuses = append(statuses, strconv.Itoa(status))
	}
	return filter.Settings{}.
		Add("headgate.io/eject", filter.OnOff(isEnabled), "on").
		Add("headgate.io/eject-failures", strconv.FormatInt(failures, 10), strconv.Itoa(defaultEjectFailures)).
		Add("headgate.io/eject-time", filter.Milliseconds(baseMs), timeText(defaultEjectBase)).
		Add("headgate.io/eject-max-time", filter.Milliseconds(maxMs), timeText(defaultEjectMax)).
		Add("headgate.io/eject-statuses", strings.Join(statuses, " "), "")
}

// describePeers returns one part per endpoint ("peer"). The JSON stores the endpoints in parallel lists. weights[i] belongs to ready[i].
// pods has an entry for each ready endpoint, followed by an entry for each draining endpoint. down repeats the unhealthy endpoints.
func describePeers(upstream fields) []Part {
	ready := read[[]string](upstream, fieldPeers)
	draining := read[[]string](upstream, fieldDraining)
	down := read[[]string](upstream, fieldDown)
	weights := read[[]int64](upstream, fieldWeights)
	pods := read[[]string](upstream, fieldPods) // for each endpoint that is a NodePort, the address of the pod behind it, or ""
	clusters, clusterIndexByAddress := readClusters(upstream)
	var parts []Part
	for i, address := range append(ready, draining...) {
		isDraining := i >= len(ready)
		weight := int64(1)
		if !isDraining && i < len(weights) {
			weight = weights[i]
		}
		settings := filter.Settings{}.Add("weight", strconv.FormatInt(weight, 10), "1")
		settings = settings.Add("draining", strconv.FormatBool(isDraining), "false")
		settings = settings.Add("health", healthText(slices.Contains(down, address)), healthText(false)) // the default is "up"
		if i < len(pods) {
			settings = settings.Add("leads to the pod", pods[i], "")
		}
		if index, found := clusterIndexByAddress[address]; found {
			settings = settings.Add("cluster", clusters.Shares[index].Name, "")
		}
		parts = append(parts, Part{Name: "endpoint " + address, Settings: settings})
	}
	return parts
}

func healthText(down bool) string { //nolint:revive // flag-parameter: a value
	if down {
		return "down"
	}
	return "up"
}
