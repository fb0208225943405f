package routing

import (
	"strings"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// applySettings applies the per-request settings of a path, such as timeouts and logging, to its route.
func (h *Builder) tune(r *model.Route, v *claim.Settings) {
	r.NoAccessLog = v.NoAccessLog
	r.Trace = v.Trace
	if v.Proxying != nil {
		h.tuneProxying(r, v.Proxying)
	}
	r.MustBuffer = v.OwnBuffering && !r.Profile.Streams()
}

// applyProxySettings applies timeouts, retries, body limits and buffering to a route. It is called a second time if an EdgePolicy has
// a "proxy" block.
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

// bodyClass returns the body size limit that nginx itself enforces for a route.
//
// Each distinct value needs its own profile (a location in nginx.conf). Most limits are therefore rounded up to a shared class, and
// can change without a reload. Lua enforces the exact limit, for a body of unknown length after nginx has read it. The exact limit is
// used instead if the body is streamed to the backend, if a rejection would be retried, or if it is the configured default.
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

// sharedBodyClass returns the smallest class that fits a limit in bytes.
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

// bodyMinutes rounds a timeout up to one of a few values in minutes, because each value needs its own profile. 0 means the default.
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

// ApplyToProfile applies proxy settings to a profile. Default values are stored as zero, so that equivalent profiles compare as equal.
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

// These values apply when a profile does not set them.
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
		busy = 0 // The value was meant for smaller buffers, so ignore it.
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

// CookiePath percent-encodes a path for the Path attribute of a cookie. Browsers compare that attribute with the encoded request path.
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
