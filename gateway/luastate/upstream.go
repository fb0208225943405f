package luastate

import (
	"net/netip"
	"time"

	"headgate/gateway/model"
)

// encodeUpstream encodes an upstream (a Service port) and its endpoints (peers) for nginx. It omits all fields that have
// their default value, except "peers". In this example, the second of two weighted peers is unhealthy, and a third peer is draining:
//
//	{"slowStartMs": 5000, "peers": ["10.0.0.1:80", "10.0.0.2:80"], "weights": [3, 1],
//	 "draining": ["10.0.0.3:80"], "down": ["10.0.0.2:80"]}
//
// Each peer is a string instead of a JSON object, because strings decode five times faster. A peer in "down" is also listed in "peers" or
// in "draining".
func encodeUpstream(u *model.Upstream) []byte {
	var j jsonWriter
	j.object(func() {
		encodeAlgorithm(&j, u)
		encodeCookie(&j, u.Cookie)
		j.seconds(fieldClientIP, u.ClientIP) // the timeout of session affinity by client IP
		encodeLimits(&j, u.Limits)
		encodeEjection(&j, u.Ejection)
		encodeRetryBudget(&j, u.Budget)
		j.milliseconds(fieldSlowStartMs, u.SlowStart)
		j.milliseconds(fieldReconnectMs, u.Reconnect) // a short connect timeout, after which the proxy opens a new connection
		encodePeers(&j, u.Peers)
		encodePods(&j, u)
		encodeClusters(&j, u)
		// If u.Reserve is set, the Service's ClusterIP is the only ready peer. The pods are listed as draining, and take over if it fails.
		if u.Reserve {
			j.trueField(fieldReserve)
		}
		// A peer outside the cluster, as with an ExternalName Service, could send a request back to the gateway. The proxy then checks for loops.
		if u.Outside {
			j.trueField(fieldOutside)
		}
	})
	return j.buf
}

func encodeAlgorithm(j *jsonWriter, u *model.Upstream) {
	if u.Algorithm != model.RoundRobin && u.Algorithm != "" {
		j.field(fieldAlgorithm).text(string(u.Algorithm))
	}
	// u.Hash lists the parts of a request that are hashed, such as a header. Each part is written as [kind, name].
	if len(u.Hash) > 0 {
		j.field(fieldHash).array(len(u.Hash), func(i int) {
			part := []string{string(u.Hash[i].Kind), u.Hash[i].Name}
			j.array(len(part), func(k int) { j.text(part[k]) })
		})
	}
	j.fieldIfPositive(fieldSubset, int64(u.Subset)) // the hash selects a group of this many peers
	if u.SameEndpoints {                            // choose the same peers as ingress-nginx
		j.trueField(fieldSameEndpoints)
	}
}

// encodeCookie writes the settings of the sticky session cookie.
func encodeCookie(j *jsonWriter, c *model.Cookie) {
	if c == nil {
		return
	}
	j.field(fieldCookie).object(func() {
		j.fieldIfNotEmpty(fieldName, c.Name)
		if c.Persistent {
			j.trueField(fieldPersistent)
		}
		j.fieldIfNotEmpty(fieldKey, c.Key)
		j.fieldIfNotEmpty(fieldPath, c.Path)
		j.fieldIfNotEmpty(fieldDomain, c.Domain)
		j.seconds(fieldExpires, c.Expires)
		j.seconds(fieldMaxAge, c.MaxAge)
		j.fieldIfNotEmpty(fieldSameSite, string(c.SameSite))
		if c.ConditionalSameSiteNone {
			j.trueField(fieldConditionalNone)
		}
		if c.Secure != nil {
			j.field(fieldSecure).bool(*c.Secure)
		}
		j.fieldIfNotEmpty(fieldCanaryPrefix, c.Mark) // a prefix for the cookie values of a canary
		j.fieldIfNotEmpty(fieldBackendPort, c.Port)  // the port's name, on which the cookie values of ingress-nginx depend
		if c.ChangeOnFailure {
			j.trueField(fieldChangeOnFailure)
		}
	})
}

func encodeLimits(j *jsonWriter, l model.Limits) {
	if l == (model.Limits{}) {
		return
	}
	j.field(fieldLimits).object(func() {
		j.fieldIfPositive(fieldRequestsPerPeer, int64(l.PeerRequests))
		j.fieldIfPositive(fieldQueue, int64(l.Queue))
		j.milliseconds(fieldQueueMs, l.QueueTimeout)
		j.fieldIfPositive(fieldRequests, int64(l.Requests))
	})
}

// encodeEjection writes when, and for how long, a failing peer is taken out of load balancing.
func encodeEjection(j *jsonWriter, e model.Ejection) {
	hasCustomSettings := e.Failures > 0 || e.Base > 0 || e.Max > 0 || len(e.Statuses) > 0
	switch {
	case e.Off:
		j.field(fieldEjection).object(func() { j.trueField(fieldOff) })
	case hasCustomSettings:
		j.field(fieldEjection).object(func() {
			j.fieldIfPositive(fieldFailures, int64(e.Failures))
			j.milliseconds(fieldBaseMs, e.Base)
			j.milliseconds(fieldMaxMs, e.Max)
			if len(e.Statuses) > 0 {
				j.field(fieldStatuses).array(len(e.Statuses), func(i int) { j.number(int64(e.Statuses[i])) })
			}
		})
	}
}

func encodeRetryBudget(j *jsonWriter, b model.RetryBudget) {
	if b == (model.RetryBudget{}) {
		return
	}
	j.field(fieldBudget).object(func() {
		if b.Unlimited {
			j.trueField(fieldUnlimited)
			return
		}
		j.fieldIfPositive(fieldPercent, int64(b.Percent))
		j.fieldIfPositive(fieldMinRetriesPerSecond, int64(b.MinPerSecond))
	})
}

func encodePeers(j *jsonWriter, peers []model.Peer) {
	var ready, draining, down []model.Peer
	weighted := false
	for _, p := range peers {
		if p.Down {
			down = append(down, p)
		}
		if p.Draining {
			draining = append(draining, p)
			continue
		}
		ready = append(ready, p)
		weighted = weighted || p.Weight > 1
	}
	j.field(fieldPeers).addresses(ready)
	if weighted {
		j.field(fieldWeights).array(len(ready), func(i int) { j.number(max(1, int64(ready[i].Weight))) })
	}
	if len(draining) > 0 {
		j.field(fieldDraining).addresses(draining)
	}
	if len(down) > 0 {
		j.field(fieldDown).addresses(down)
	}
}

// encodePods writes the pod address behind each peer that is a NodePort, so that session affinity can follow the pod. The ready peers
// come first, and then the draining peers. An unknown pod is "".
func encodePods(j *jsonWriter, u *model.Upstream) {
	if len(u.Pods) == 0 {
		return
	}
	var pods, drainingPods []string
	for _, p := range u.Peers {
		text := ""
		if pod, found := u.Pods[p.Address]; found {
			text = formatPeer(pod)
		}
		if p.Draining {
			drainingPods = append(drainingPods, text)
		} else {
			pods = append(pods, text)
		}
	}
	pods = append(pods, drainingPods...)
	j.field(fieldPods).array(len(pods), func(i int) { j.text(pods[i]) })
}

func (j *jsonWriter) addresses(peers []model.Peer) {
	j.array(len(peers), func(i int) { j.text(formatPeer(peers[i].Address)) })
}

// seconds writes a duration as a field in whole seconds. A duration below one second becomes 1, and a duration of 0 is omitted.
func (j *jsonWriter) seconds(name string, d time.Duration) {
	if d > 0 {
		j.field(name).number(max(1, int64(d/time.Second)))
	}
}

// milliseconds writes a duration as a field in whole milliseconds. A duration below one millisecond becomes 1, and a duration of 0 is
// omitted.
func (j *jsonWriter) milliseconds(name string, d time.Duration) {
	if d > 0 {
		j.field(name).number(max(1, d.Milliseconds()))
	}
}

// formatPeer formats an address for nginx. It writes an IPv4-mapped IPv6 address as plain IPv4.
func formatPeer(a netip.AddrPort) string {
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()).String()
}
