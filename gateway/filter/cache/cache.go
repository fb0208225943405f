// Package cache implements the EdgePolicy block "cache", which stores a route's responses on the disk of each host
// (docs/design/cache.md).
package cache

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/internal/lazyregexp"
	"headgate/internal/units"
)

// Kind returns this filter's entry in the list of all filter kinds.
func Kind() filter.Kind {
	return filter.Kind{
		Prototype:            Filter{},
		Access:               filter.NeverRestricts,
		Module:               "cache.handler",
		SkippableInAuthCalls: true,
		Policy:               filter.ReadsBlock("cache", readBlock),
	}
}

// Spec is the block as users write it.
type Spec struct {
	TTL           string   `json:"ttl" syntax:"duration" doc:"How long a response stays fresh if it has no max-age, s-maxage or Expires, for example 5m. This applies to the statuses 200, 203, 204, 301, 308, 404 and 410. If ttl is not set, such responses are not cached."`
	Stale         string   `json:"stale" syntax:"duration" doc:"How long an expired response is still served while a new one is fetched in the background. The pod's stale-while-revalidate and must-revalidate take precedence."`
	StaleIfError  string   `json:"staleIfError" syntax:"duration" doc:"How long an expired response is still served while the Service fails or has no endpoints. The default is the value of stale. The pod's stale-if-error and must-revalidate take precedence."`
	KeyHeaders    []string `json:"keyHeaders" doc:"Request headers to add to the cache key, in addition to those that the pod lists in Vary. If you list Cookie or a credential header, requests with that header no longer bypass the cache."`
	IgnoreCookies []string `json:"ignoreCookies" doc:"Cookies that do not affect the response. A name may end in the wildcard *. A request with any other cookie bypasses the cache."`
	Version       int64    `json:"version" doc:"Increase this number to purge the cached responses on all edge hosts."`
	Disabled      bool     `json:"disabled" doc:"Turns off caching that a less specific policy, such as the Gateway's, has turned on."`
}

func (Spec) Doc() string {
	return "Caches responses to GET and HEAD requests on the disk of each edge host. All checks run before every cache hit, and each " +
		"authenticated user has separate cache entries."
}

// Filter holds a route's cache settings as they are pushed to the proxy. Durations are in seconds. The filter works only if the route's
// nginx settings enable caching (Profile.Cache).
type Filter struct {
	Policy        string   `json:"policy" show:"plain"`
	TTL           int64    `json:"ttl,omitzero"`
	Stale         int64    `json:"stale,omitzero"`
	StaleIfError  int64    `json:"staleIfError,omitzero"`
	KeyHeaders    []string `json:"keyHeaders,omitzero" show:"plain"`
	IgnoreCookies []string `json:"ignoreCookies,omitzero" show:"plain"`
	Version       int64    `json:"version,omitzero"`
	// Match is a hash of the rule's match conditions, so that different rules of one route do not share cache entries.
	// It is hashed because the conditions may contain secret values.
	Match string `json:"match,omitzero"`
	// Buffered is set if the route itself asks for response buffering. Otherwise the proxy buffers only the responses that it stores in the
	// cache, and keeps streaming the others.
	Buffered bool `json:"buffered,omitzero"`
}

const (
	maxDuration          = 365 * 24 * time.Hour
	maxNames             = 16 // the most entries in keyHeaders, and in ignoreCookies
	maxNameBytes         = 64
	maxVersion           = 1e14 - 1 // Lua formats numbers with at most 14 digits
	conditionsHashDigits = 32
)

var cookieName = lazyregexp.New(`^([\w.~!#$%&'+^|-]+\*?|\*)$`)

func readBlock(b *filter.Block, spec *Spec) {
	f := Filter{
		Policy: b.Origin.Policy, Version: spec.Version, TTL: readSeconds(b, ".ttl", spec.TTL), Stale: readSeconds(b, ".stale", spec.Stale),
	}
	f.StaleIfError = f.Stale
	if spec.StaleIfError != "" {
		f.StaleIfError = readSeconds(b, ".staleIfError", spec.StaleIfError)
	}
	if spec.Version < 0 || spec.Version > maxVersion {
		b.Refuse(".version", "%d is out of range; write a whole number from 0, of at most 14 digits", spec.Version)
	}
	f.KeyHeaders = readNameSet(b.At(".keyHeaders"), spec.KeyHeaders, func(element *filter.Block, name string) string {
		element.CheckToken("", name)
		return strings.ToLower(name)
	})
	f.IgnoreCookies = readNameSet(b.At(".ignoreCookies"), spec.IgnoreCookies, func(element *filter.Block, name string) string {
		if !cookieName.MatchString(name) {
			element.Refuse("", "%s is not the name of a cookie; write one such as theme, or its beginning and *, such as _ga*", problem.Quote(name))
		}
		return name
	})
	if len(f.IgnoreCookies) > 0 && slices.Contains(f.KeyHeaders, "cookie") {
		b.Warn(".ignoreCookies", "it has no effect, because keyHeaders has Cookie; remove one of them")
	}
	if !spec.Disabled {
		b.Add(f)
	}
}

func readSeconds(b *filter.Block, field, text string) int64 {
	d := b.Duration(field, text, 0, maxDuration)
	if d%time.Second != 0 {
		b.Refuse(field, "%s is not a whole number of seconds; write a time such as 1s or 5m", problem.Quote(text))
	}
	return int64(d / time.Second)
}

func readNameSet(b *filter.Block, input []string, normalize func(*filter.Block, string) string) (list []string) {
	b.CheckMaxLength("", len(input), maxNames)
	for i, name := range input {
		element := b.At("[%d]", i)
		element.CheckMaxLength("", len(name), maxNameBytes)
		list = append(list, normalize(element, name))
	}
	slices.Sort(list)
	return slices.Compact(list)
}

func (Filter) Kind() string { return "cache" }

func (Filter) Optional() bool { return true }

// Fit omits the filter on a backend that does not speak HTTP/1, such as gRPC, because nginx's proxy cache does not support that.
func (f Filter) Fit(env *filter.Env) (filter.Filter, error) {
	route := env.Route
	profile := &route.Profile
	if route.RespondsItself() || env.Path.GRPC {
		return nil, nil
	}
	protocol := cmp.Or(profile.Protocol, model.ProtocolHTTP)
	if protocol != model.ProtocolHTTP && protocol != model.ProtocolHTTPS {
		env.Report(env.Claim.Warning("", problem.Unsupported, fmt.Sprintf(
			"the cache of policy %s has no effect on a pod that speaks %s; use HTTP/1.1 to the pod, or name a policy with cache.disabled",
			f.Policy, protocol)))
		return nil, nil
	}
	f.Buffered = profile.Buffering
	if !profile.Buffering {
		// nginx can only cache a response that it buffers. The route has not asked for buffering, so it gets no temporary files for it.
		const noTempFiles = -1
		profile.Buffering = true
		profile.MaxTempFile = noTempFiles
	}
	if profile.BufferKiB() < model.DefaultBufferKiB {
		// The cache key shares this buffer with the response headers, so a small buffer is not enough. 0 selects the default size.
		profile.BufferSize = 0
		profile.BusyBuffers = 0
	}
	profile.Cache = true
	if conditions := route.Match.When; conditions != nil {
		text, _ := json.Marshal(conditions) // The conditions consist of strings, so this cannot fail.
		f.Match = filter.Hash(text)[:conditionsHashDigits]
	}
	return f, nil
}

func (f Filter) Describe() filter.Settings {
	duration := func(seconds int64) string {
		return filter.IfElse(seconds == 0, "", units.FormatDuration(time.Duration(seconds)*time.Second))
	}
	return filter.Settings{}.
		Add("cache", "of policy "+f.Policy).
		Add("cache.ttl", duration(f.TTL)).
		Add("cache.stale", duration(f.Stale)).
		AddWithDefault("cache.staleIfError", duration(f.StaleIfError), duration(f.Stale)).
		Add("cache.keyHeaders", strings.Join(f.KeyHeaders, ", ")).
		Add("cache.ignoreCookies", strings.Join(f.IgnoreCookies, ", ")).
		AddWithDefault("cache.version", strconv.FormatInt(f.Version, 10), "0").
		AddComputed("buffering of responses that are not cached", filter.IfElse(f.Buffered, "on", "")).
		AddComputed("conditions in the key of the cache", f.Match)
}
