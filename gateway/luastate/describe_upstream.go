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
	defaultQueue         = time.Second
	defaultEjectFailures = 3
	defaultEjectBase     = 5 * time.Second
	defaultEjectMax      = 300 * time.Second
	defaultBudget        = 20
	defaultRetries       = 3
)

// describeUpstream turns the JSON that nginx gets for an upstream (a Service port) into human-readable settings.
// Most are named after their annotations. Settings.Add takes the name, the value and the default value.
func describeUpstream(f fields) []Part {
	var w filter.Settings
	algorithm := or(f, fieldAlgorithm, string(model.RoundRobin))
	if algorithm == string(model.ConsistentHash) {
		algorithm = "consistent hash"
	}
	w = w.Add("load-balance", algorithm, string(model.RoundRobin))
	w = w.Add("upstream-hash-by", hashBy(read[[][]string](f, fieldHash)), "")
	w = w.Add("upstream-hash-by-subset-size", filter.Number(read[int64](f, fieldSubset), ""), "")
	w = w.Add("compat.ingressNginx.sameEndpoints", strconv.FormatBool(read[bool](f, fieldSame)), "false")
	w = append(w, describeCookie(f)...)
	w = w.Add("sessionAffinityConfig.clientIP.timeoutSeconds", filter.Number(read[int64](f, fieldClientIP), ""), "")
	w = append(w, describeLimits(read[fields](f, fieldLimits))...)
	w = append(w, describeEjection(read[fields](f, fieldEjection))...)
	budget := read[fields](f, fieldBudget)
	share := strconv.FormatInt(or[int64](budget, fieldPercent, defaultBudget), 10) + "%"
	if read[bool](budget, fieldUnlimited) {
		share = "off"
	}
	w = w.Add("headgate.io/retry-budget", share, strconv.Itoa(defaultBudget)+"%")
	w = w.Add("retries a second that are always allowed", strconv.FormatInt(or[int64](budget, fieldMin, defaultRetries), 10), strconv.Itoa(defaultRetries))
	w = w.Add("headgate.io/slow-start", filter.Milliseconds(read[int64](f, fieldSlowStartMs)), "0s")
	w = w.Derived("reach.connectTimeout", filter.Milliseconds(read[int64](f, fieldReconnectMs)))
	w = w.Derived("endpoints in reserve", strconv.FormatBool(read[bool](f, fieldReserve)))
	w = w.Derived("endpoints that are not pods", strconv.FormatBool(read[bool](f, fieldOutside)))
	return slices.Concat([]Part{{Settings: w}}, describeClusters(f), describePeers(f))
}

// formatHashKey formats the parts of a hash key in the syntax of the annotation upstream-hash-by, such as "$http_x_user".
func hashBy(parts [][]string) string {
	var b strings.Builder
	for _, part := range parts {
		kind := model.HashKind(at(part, 0))
		name := at(part, 1)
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

func describeCookie(f fields) filter.Settings {
	c := read[fields](f, fieldCookie)
	if c == nil {
		return filter.Settings{}.Add("affinity", "", "")
	}
	w := filter.Settings{}.Add("affinity", "cookie", "")
	mode := "balanced"
	if read[bool](c, fieldPersistent) {
		mode = "persistent"
	}
	w = w.Add("affinity-mode", mode, "balanced")
	w = w.Add("session-cookie-name", or(c, fieldName, "INGRESSCOOKIE"), "INGRESSCOOKIE")
	w = w.Secret("key of the session cookie", read[string](c, fieldKey))
	w = w.Add("session-cookie-path", read[string](c, fieldPath), "")
	w = w.Add("session-cookie-domain", read[string](c, fieldDomain), "")
	w = w.Add("session-cookie-expires", filter.Number(read[int64](c, fieldExpires), ""), "")
	w = w.Add("session-cookie-max-age", filter.Number(read[int64](c, fieldMaxAge), ""), "")
	w = w.Add("session-cookie-samesite", read[string](c, fieldSameSite), "")
	w = w.Add("session-cookie-conditional-samesite-none", strconv.FormatBool(read[bool](c, fieldConditionalNone)), "false")
	secure := ""
	if _, said := c[fieldSecure]; said {
		secure = strconv.FormatBool(read[bool](c, fieldSecure))
	}
	w = w.Add("session-cookie-secure", secure, "")
	w = w.Add("mark of the canary in the cookie", read[string](c, fieldMark), "")
	w = w.Add("port of the backend in cookies of ingress-nginx", read[string](c, fieldBackendPort), "")
	return w.Add("session-cookie-change-on-failure", strconv.FormatBool(read[bool](c, fieldChangeOnFailure)), "false")
}

func describeLimits(l fields) filter.Settings {
	w := filter.Settings{}.Add("headgate.io/max-requests-per-peer", filter.Number(read[int64](l, fieldPeer), ""), "")
	w = w.Add("headgate.io/queue", filter.Number(read[int64](l, fieldQueue), "0"), "0")
	w = w.Add("headgate.io/queue-timeout", filter.Milliseconds(or(l, fieldQueueMs, defaultQueue.Milliseconds())), timeText(defaultQueue))
	return w.Add("headgate.io/max-requests", filter.Number(read[int64](l, fieldRequests), ""), "")
}

func describeEjection(e fields) filter.Settings {
	w := filter.Settings{}.Add("headgate.io/eject", filter.OnOff(!read[bool](e, fieldOff)), "on")
	w = w.Add("headgate.io/eject-failures", strconv.FormatInt(or[int64](e, fieldFailures, defaultEjectFailures), 10), strconv.Itoa(defaultEjectFailures))
	w = w.Add("headgate.io/eject-time", filter.Milliseconds(or(e, fieldBaseMs, defaultEjectBase.Milliseconds())), timeText(defaultEjectBase))
	w = w.Add("headgate.io/eject-max-time", filter.Milliseconds(or(e, fieldMaxMs, defaultEjectMax.Milliseconds())), timeText(defaultEjectMax))
	var statuses []string
	for _, status := range read[[]int](e, fieldStatuses) {
		statuses = append(statuses, strconv.Itoa(status))
	}
	return w.Add("headgate.io/eject-statuses", strings.Join(statuses, " "), "")
}

func describePeers(f fields) []Part {
	ready := read[[]string](f, fieldPeers)
	draining := read[[]string](f, fieldDraining)
	down := read[[]string](f, fieldDown)
	weights := read[[]int64](f, fieldWeights)
	pods := read[[]string](f, fieldPods)
	clusters, clusterOf := readClusters(f)
	var parts []Part
	for i, address := range append(ready, draining...) {
		weight := int64(1)
		if i < len(ready) && i < len(weights) {
			weight = weights[i]
		}
		settings := filter.Settings{}.Add("weight", strconv.FormatInt(weight, 10), "1")
		settings = settings.Add("draining", strconv.FormatBool(i >= len(ready)), "false")
		settings = settings.Add("health", healthText(slices.Contains(down, address)), healthText(false))
		if i < len(pods) {
			settings = settings.Add("leads to the pod", pods[i], "")
		}
		if index, found := clusterOf[address]; found {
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
