package routing

import (
	"strings"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// tune lays what the annotations say of single requests over a route.
func (h *Builder) tune(r *model.Route, v *claim.Settings) {
	r.NoAccessLog = v.NoAccessLog
	r.Trace = v.Trace
	if v.Proxying != nil {
		h.tuneProxying(r, v.Proxying)
	}
	r.MustBuffer = v.OwnBuffering && !r.Profile.Streams()
}

// tuneProxying is called again with the block "proxy" of a policy.
func (h *Builder) tuneProxying(r *model.Route, p *claim.Proxying) {
	for _, t := range []struct {
		to   *time.Duration
		from time.Duration
	}{{&r.Timeouts.Connect, p.Connect}, {&r.Timeouts.Send, p.Send}, {&r.Timeouts.Read, p.Read}} {
		if t.from > 0 {
			*t.to = t.from
		}
	}
	if p.Tries > 0 {
		r.Retry.Tries = p.Tries
	}
	if p.RetryTotal != nil {
		r.Retry.Total = *p.RetryTotal
	}
	if p.MaxBody != nil {
		r.MaxBodyBytes = *p.MaxBody
	}
	TuneProfile(&r.Profile, p)
	r.Profile.BodyClass = h.bodyClass(r)
	r.Retry.NonIdempotent = r.Profile.RetryNonIdempotent
	r.Profile.BodyMinutes = h.DefaultProfile.BodyMinutes
	if r.Profile.Streams() {
		r.Profile.BodyMinutes = bodyMinutes(max(r.Timeouts.Send, r.Timeouts.Read))
	}
}

// bodyClass is the cap that nginx puts on the bodies of a route. Most limits share a class, so that they need few profiles and
// change without a reload: Lua refuses a larger body of unknown length when nginx has read it. The cap is the limit itself where
// the peer gets the body before that, where a retry would follow the refusal, and where the limit is that of the configuration.
func (st *Stage) bodyClass(r *model.Route) model.BodyClass {
	limit := r.MaxBodyBytes
	usual := st.Options.DefaultMaxBodyBytes
	if st.isConfiguredBody(limit) || limit == 0 || r.Profile.Streams() || r.Profile.Supervised {
		return model.ExactBody(limit)
	}
	class := sharedBodyClass(limit)
	if limit < usual && class == sharedBodyClass(usual) {
		return model.ExactBody(usual) // so that the default profile serves it
	}
	return class
}

// sharedBodyClass is the smallest class that is not below a limit in bytes.
func sharedBodyClass(limit int64) model.BodyClass {
	for _, class := range []model.BodyClass{model.Body1M, model.Body16M, model.Body256M} {
		if limit <= class.Bytes() {
			return class
		}
	}
	return model.BodyUnlimited
}

func (st *Stage) isConfiguredBody(limit int64) bool {
	return limit == st.Options.DefaultMaxBodyBytes || limit == st.Options.RuleMaxBodyBytes
}

// bodyMinutes is the shortest of a few times that is not below the time-outs: each is a profile of its own.
func bodyMinutes(timeout time.Duration) uint16 {
	const hour, day, most = 60, 24 * 60, 24 * 24 * 60
	if timeout <= time.Minute {
		return 0
	}
	for _, minutes := range []uint16{10, hour, day} {
		if timeout <= time.Duration(minutes)*time.Minute {
			return minutes
		}
	}
	return most
}

// TuneProfile lays p over a profile. It writes what is the default as zero, so that one profile has one name.
func TuneProfile(to *model.Profile, p *claim.Proxying) {
	switch p.Protocol {
	case "":
	case model.ProtocolHTTP:
		to.Protocol = ""
	default:
		to.Protocol = p.Protocol
		to.AutoHTTP = p.AutoHTTP
	}
	if p.RetryOn != 0 {
		to.RetryOn = usualAsZero(p.RetryOn, model.RetryError|model.RetryTimeout)
		to.RetryNonIdempotent = p.NonIdempotent
	}
	if p.Buffering != nil {
		to.Buffering = *p.Buffering
	}
	if p.RequestBuffering != nil {
		to.RequestUnbuffered = !*p.RequestBuffering
	}
	if p.HTTP10 != nil {
		to.HTTP10 = *p.HTTP10
	}
	if p.BodyBuffer > 0 {
		to.BodyBuffer = usualAsZero(p.BodyBuffer, usualBodyBuffer)
	}
	if p.MaxTempFile != 0 {
		to.MaxTempFile = usualAsZero(p.MaxTempFile, usualTempFile)
	}
	tuneBuffers(to, p)
}

// What nginx does where a profile says nothing: number of buffers, MiB of a temporary file, KiB of a body.
const (
	usualBuffers    = 4
	usualTempFile   = 1024
	usualBodyBuffer = 8
)

func tuneBuffers(to *model.Profile, p *claim.Proxying) {
	if p.BufferSize > 0 {
		to.BufferSize = usualAsZero(model.Profile{BufferSize: p.BufferSize}.BufferKiB(), model.DefaultBufferKiB)
	}
	if p.Buffers > 0 {
		to.Buffers = usualAsZero(p.Buffers, usualBuffers)
	}
	size := to.BufferKiB()
	busy := p.BusyBuffers
	if busy < size {
		busy = 0 // written for smaller buffers
	}
	if busy == 0 && to.Buffers == 2 {
		busy = size // nginx's own default, twice the size, is more than it allows with two buffers
	}
	if busy > 0 {
		to.BusyBuffers = usualAsZero(busy, 2*size)
	}
}

func usualAsZero[T comparable](value, usual T) T {
	if value == usual {
		var zero T
		return zero
	}
	return value
}

// CookiePath writes the path of a rule as it stands in requests, which is what clients compare the attribute with.
func CookiePath(path string) string {
	plain := func(c byte) bool {
		return c > ' ' && c <= '~' && c != ';' && c != ',' && c != '%' && c != '"' && c != '\\'
	}
	i := 0
	for i < len(path) && plain(path[i]) {
		i++
	}
	if i == len(path) {
		return path
	}
	const digits = "0123456789ABCDEF"
	var b strings.Builder
	b.WriteString(path[:i])
	for ; i < len(path); i++ {
		if c := path[i]; plain(c) {
			b.WriteByte(c)
		} else {
			b.Write([]byte{'%', digits[c>>4], digits[c&0xf]})
		}
	}
	return b.String()
}
