package luastate

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/gateway/model"
)

// What lua/headgate does where an upstream sets nothing (model.Limits, model.Ejection, model.RetryBudget).
const (
	defaultQueue         = time.Second
	defaultEjectFailures = 3
	defaultEjectBase     = 5 * time.Second
	defaultEjectMax      = 300 * time.Second
	defaultBudget        = 20
	defaultRetries       = 3
)

func describeUpstream(f fields) []Part {
	var w settingList
	algorithm := or(f, fieldAlgorithm, string(model.RoundRobin))
	if algorithm == string(model.ConsistentHash) {
		algorithm = "consistent hash"
	}
	w = w.add("load-balance", algorithm, string(model.RoundRobin))
	w = w.add("upstream-hash-by", hashBy(read[[][]string](f, fieldHash)), "")
	w = w.add("upstream-hash-by-subset-size", number(read[int64](f, fieldSubset), ""), "")
	w = append(w, describeCookie(f)...)
	w = w.add("sessionAffinityConfig.clientIP.timeoutSeconds", number(read[int64](f, fieldClientIP), ""), "")
	w = append(w, describeLimits(read[fields](f, fieldLimits))...)
	w = append(w, describeEjection(read[fields](f, fieldEjection))...)
	budget := read[fields](f, fieldBudget)
	share := strconv.FormatInt(or[int64](budget, fieldPercent, defaultBudget), 10) + "%"
	if read[bool](budget, fieldUnlimited) {
		share = "off"
	}
	w = w.add("headgate.io/retry-budget", share, strconv.Itoa(defaultBudget)+"%")
	w = w.add("retries a second that are always allowed", strconv.FormatInt(or[int64](budget, fieldMin, defaultRetries), 10), strconv.Itoa(defaultRetries))
	w = w.add("headgate.io/slow-start", milliseconds(read[int64](f, fieldSlowStartMs)), "0s")
	w = w.derived("reach.connectTimeout", milliseconds(read[int64](f, fieldReconnectMs)))
	w = w.derived("endpoints in reserve", strconv.FormatBool(read[bool](f, fieldReserve)))
	w = w.derived("peers that are not pods", strconv.FormatBool(read[bool](f, fieldOutside)))
	return append([]Part{{Settings: w}}, describePeers(f)...)
}

// hashBy writes what is hashed as the annotation has it.
func hashBy(parts [][]string) string {
	var b strings.Builder
	for _, part := range parts {
		kind, name := model.HashKind(at(part, 0)), at(part, 1)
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

func describeCookie(f fields) settingList {
	c := read[fields](f, fieldCookie)
	if c == nil {
		return settingList{}.add("affinity", "", "")
	}
	w := settingList{}.add("affinity", "cookie", "")
	mode := "balanced"
	if read[bool](c, fieldPersistent) {
		mode = "persistent"
	}
	w = w.add("affinity-mode", mode, "balanced")
	w = w.add("session-cookie-name", or(c, fieldName, "INGRESSCOOKIE"), "INGRESSCOOKIE")
	w = w.secret("key of the session cookie", read[string](c, fieldKey))
	w = w.add("session-cookie-path", read[string](c, fieldPath), "")
	w = w.add("session-cookie-domain", read[string](c, fieldDomain), "")
	w = w.add("session-cookie-expires", number(read[int64](c, fieldExpires), ""), "")
	w = w.add("session-cookie-max-age", number(read[int64](c, fieldMaxAge), ""), "")
	w = w.add("session-cookie-samesite", read[string](c, fieldSameSite), "")
	w = w.add("session-cookie-conditional-samesite-none", strconv.FormatBool(read[bool](c, fieldConditionalNone)), "false")
	secure := ""
	if _, said := c[fieldSecure]; said {
		secure = strconv.FormatBool(read[bool](c, fieldSecure))
	}
	w = w.add("session-cookie-secure", secure, "")
	w = w.add("mark of the canary in the cookie", read[string](c, fieldMark), "")
	return w.add("session-cookie-change-on-failure", strconv.FormatBool(read[bool](c, fieldChangeOnFailure)), "false")
}

func describeLimits(l fields) settingList {
	w := settingList{}.add("headgate.io/max-requests-per-peer", number(read[int64](l, fieldPeer), ""), "")
	w = w.add("headgate.io/queue", number(read[int64](l, fieldQueue), "0"), "0")
	w = w.add("headgate.io/queue-timeout", milliseconds(or(l, fieldQueueMs, defaultQueue.Milliseconds())), timeText(defaultQueue))
	return w.add("headgate.io/max-requests", number(read[int64](l, fieldRequests), ""), "")
}

func describeEjection(e fields) settingList {
	w := settingList{}.add("headgate.io/eject", onOff(!read[bool](e, fieldOff)), "on")
	w = w.add("headgate.io/eject-failures", strconv.FormatInt(or[int64](e, fieldFailures, defaultEjectFailures), 10), strconv.Itoa(defaultEjectFailures))
	w = w.add("headgate.io/eject-time", milliseconds(or(e, fieldBaseMs, defaultEjectBase.Milliseconds())), timeText(defaultEjectBase))
	w = w.add("headgate.io/eject-max-time", milliseconds(or(e, fieldMaxMs, defaultEjectMax.Milliseconds())), timeText(defaultEjectMax))
	var statuses []string
	for _, status := range read[[]int](e, fieldStatuses) {
		statuses = append(statuses, strconv.Itoa(status))
	}
	return w.add("headgate.io/eject-statuses", strings.Join(statuses, " "), "")
}

func describePeers(f fields) []Part {
	ready, draining, down := read[[]string](f, fieldPeers), read[[]string](f, fieldDraining), read[[]string](f, fieldDown)
	weights := read[[]int64](f, fieldWeights)
	var parts []Part
	for i, address := range append(ready, draining...) {
		weight := int64(1)
		if i < len(ready) && i < len(weights) {
			weight = weights[i]
		}
		settings := settingList{}.add("weight", strconv.FormatInt(weight, 10), "1")
		settings = settings.add("draining", strconv.FormatBool(i >= len(ready)), "false")
		settings = settings.add("health", healthText(slices.Contains(down, address)), healthText(false))
		parts = append(parts, Part{Name: "peer " + address, Settings: settings})
	}
	return parts
}

func healthText(down bool) string { //nolint:revive // flag-parameter: a value
	if down {
		return "down"
	}
	return "up"
}
