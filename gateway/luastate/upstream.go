package luastate

import (
	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// upstream mirrors model.Upstream, which documents the fields. The defaults are those that Lua applies to a missing field.
type upstream struct {
	Algorithm     algorithm     `json:"algorithm,omitzero" show:"plain" setting:"load-balance" default:"adaptive"`
	Hash          hashInput     `json:"hash,omitzero" show:"hashInput" setting:"upstream-hash-by"`
	Subset        int           `json:"subset,omitzero" setting:"upstream-hash-by-subset-size"`
	SameEndpoints bool          `json:"sameEndpoints,omitzero" setting:"compat.ingressNginx.sameEndpoints" default:"false"`
	Cookie        *stickyCookie `json:"cookie,omitzero" setting:"affinity,inline" as:"cookie"`
	ClientIP      seconds       `json:"clientIP,omitzero" setting:"sessionAffinityConfig.clientIP.timeoutSeconds"`
	Limits        limits        `json:"limits,omitzero" setting:",inline"`
	Ejection      ejection      `json:"ejection,omitzero" setting:",inline"`
	Budget        retryBudget   `json:"budget,omitzero" setting:",inline"`
	SlowStart     milliseconds  `json:"slowStartMs,omitzero" setting:"headgate.io/slow-start" default:"0s"`
	Reconnect     milliseconds  `json:"reconnectMs,omitzero" setting:"reach.connectTimeout,computed" default:"0s"`
	peerLists
	Clusters *clusters `json:"clusters,omitzero"`
	Reserve  bool      `json:"reserve,omitzero" setting:"endpoints in reserve,computed" default:"false"`
	Outside  bool      `json:"outside,omitzero" setting:"endpoints that are not pods,computed" default:"false"`
}

type algorithm model.Algorithm

// hashInput has a row of [model.HashKind, name] for each part.
type hashInput [][2]string

func encodeUpstream(u *model.Upstream) []byte {
	body := &upstream{
		Subset:        u.Subset,
		SameEndpoints: u.SameEndpoints,
		Cookie:        newStickyCookie(u.Cookie),
		ClientIP:      inSeconds(u.ClientIP),
		Limits:        newLimits(u.Limits),
		Ejection:      newEjection(u.Ejection),
		Budget:        newRetryBudget(u.Budget),
		SlowStart:     inMilliseconds(u.SlowStart),
		Reconnect:     inMilliseconds(u.Reconnect),
		peerLists:     newPeerLists(u.Peers, u.Pods),
		Clusters:      newClusters(u.Clusters).withPeers(u.Peers),
		Reserve:       u.Reserve,
		Outside:       u.Outside,
	}
	// The proxy takes a missing algorithm for "adaptive". Naming it would change the checksums that hosts of different releases compare.
	if u.Algorithm != model.Adaptive {
		body.Algorithm = algorithm(u.Algorithm)
	}
	for _, part := range u.Hash {
		body.Hash = append(body.Hash, [2]string{string(part.Kind), part.Name})
	}
	return encodeBody(body)
}

type stickyCookie struct {
	Name            string         `json:"name,omitzero" show:"plain" setting:"session-cookie-name" default:"INGRESSCOOKIE"`
	Persistent      bool           `json:"persistent,omitzero" setting:"affinity-mode" default:"balanced" as:"persistent" rank:"1"`
	Key             filter.Secret  `json:"key,omitzero" show:"hash" setting:"key of the session cookie,secret"`
	Path            string         `json:"path,omitzero" show:"plain" setting:"session-cookie-path"`
	Domain          string         `json:"domain,omitzero" show:"plain" setting:"session-cookie-domain"`
	Expires         seconds        `json:"expires,omitzero" setting:"session-cookie-expires"`
	MaxAge          seconds        `json:"maxAge,omitzero" setting:"session-cookie-max-age"`
	SameSite        model.SameSite `json:"sameSite,omitzero" show:"plain" setting:"session-cookie-samesite"`
	ConditionalNone bool           `json:"conditionalNone,omitzero" setting:"session-cookie-conditional-samesite-none" default:"false"`
	Secure          *bool          `json:"secure,omitzero" setting:"session-cookie-secure"`
	Mark            string         `json:"mark,omitzero" show:"plain" setting:"mark of the canary in the cookie"`
	Port            string         `json:"port,omitzero" show:"plain" setting:"Service port in cookies of ingress-nginx"`
	ChangeOnFailure bool           `json:"changeOnFailure,omitzero" setting:"session-cookie-change-on-failure" default:"false"`
}

func newStickyCookie(c *model.Cookie) *stickyCookie {
	if c == nil {
		return nil
	}
	return &stickyCookie{
		Name: c.Name, Persistent: c.Persistent, Key: filter.Secret(c.Key), Path: c.Path, Domain: c.Domain,
		Expires: inSeconds(c.Expires), MaxAge: inSeconds(c.MaxAge), SameSite: c.SameSite, ConditionalNone: c.ConditionalSameSiteNone,
		Secure: c.Secure, Mark: c.Mark, Port: c.Port, ChangeOnFailure: c.ChangeOnFailure,
	}
}

type limits struct {
	PeerRequests uint32       `json:"peer,omitzero" setting:"headgate.io/max-requests-per-peer"`
	Queue        uint32       `json:"queue,omitzero" setting:"headgate.io/queue" default:"0"`
	QueueTimeout milliseconds `json:"queueMs,omitzero" setting:"headgate.io/queue-timeout" default:"1s"`
	Requests     uint32       `json:"requests,omitzero" setting:"headgate.io/max-requests"`
	Cancel       bool         `json:"cancel,omitzero" setting:"headgate.io/cancel-abandoned" default:"false"`
	Fair         bool         `json:"fair,omitzero" setting:"headgate.io/fair-queue" default:"false"`
}

func newLimits(l model.Limits) limits {
	return limits{
		PeerRequests: l.PeerRequests, Queue: l.Queue, QueueTimeout: inMilliseconds(l.QueueTimeout), Requests: l.Requests,
		Cancel: l.CancelAbandoned, Fair: l.FairQueue,
	}
}

type ejection struct {
	Off      bool         `json:"off,omitzero" setting:"headgate.io/eject" default:"on" as:"off"`
	Failures uint16       `json:"failures,omitzero" setting:"headgate.io/eject-failures" default:"3"`
	Base     milliseconds `json:"baseMs,omitzero" setting:"headgate.io/eject-time" default:"5s"`
	Max      milliseconds `json:"maxMs,omitzero" setting:"headgate.io/eject-max-time" default:"300s"`
	Statuses []uint16     `json:"statuses,omitzero" setting:"headgate.io/eject-statuses" separator:" "`
}

func newEjection(e model.Ejection) ejection {
	if e.Off {
		return ejection{Off: true}
	}
	body := ejection{Failures: e.Failures, Base: inMilliseconds(e.Base), Max: inMilliseconds(e.Max)}
	if len(e.Statuses) > 0 { // An empty list that is not nil would keep the struct from being omitted.
		body.Statuses = e.Statuses
	}
	return body
}

type retryBudget struct {
	Unlimited    bool    `json:"unlimited,omitzero" setting:"headgate.io/retry-budget,omitzero" as:"off"`
	Percent      percent `json:"percent,omitzero" setting:"headgate.io/retry-budget" default:"20%"`
	MinPerSecond uint16  `json:"min,omitzero" setting:"retries a second that are always allowed" default:"3"`
}

func newRetryBudget(b model.RetryBudget) retryBudget {
	if b.Unlimited {
		return retryBudget{Unlimited: true}
	}
	return retryBudget{Percent: percent(b.Percent), MinPerSecond: b.MinPerSecond}
}
