package ingress

import (
	"cmp"

	"headgate/gateway/claim"
)

// stepBytes is more than the field names and numbers of a step take in the proxy.
const stepBytes = 512

// readAuth sets the authentication of the paths. Whatever decides who is admitted becomes part of Claim.Guards.
func (in *parser) readAuth() {
	v, r := &in.values, in.reader
	external := v.ExternalAuth.Claim()
	if external == nil && !v.NoGlobalAuth && len(r.GlobalAuth) > 0 {
		external = r.globalAuth
		in.Guards += " global"
		if external == nil {
			in.Withheld = cmp.Or(in.Withheld, "the setting globalAuth is invalid")
		}
	}
	if external == nil && v.Password == nil {
		return
	}
	auth := &claim.Auth{Any: v.SatisfyAny, Password: v.Password, External: external, Except: r.NoAuthLocations}
	if auth.Any {
		in.Guards += " any"
		// Not to be on a deny-list is not enough to skip authentication.
		if s := v.SourceRanges; s != nil && (s.Allow != nil || s.Whitelist != nil) {
			auth.ByAddress = true
			in.Guards += " of " + string(in.Clients.ID)
		}
	}
	in.filters.Auth = auth
	in.filters.Bytes += stepBytes + 2*authTextBytes(auth) // JSON may escape each byte
}

func authTextBytes(a *claim.Auth) int {
	const perEntry = 16
	n := 0
	if a.Password != nil {
		n = len(a.Password.Realm)
	}
	e := a.External
	if e == nil {
		return n
	}
	n += len(e.URL.Host) + len(e.URL.Target) + len(e.SignIn) + len(e.Cache.Key) + perEntry*len(e.Cache.Times)
	for _, h := range e.Headers {
		n += perEntry + len(h.Name) + len(h.Value)
	}
	for _, name := range e.ResponseHeaders {
		n += perEntry + len(name)
	}
	if e.HeadersFrom.Name != "" {
		n += claim.MaxConfigMapBytes
	}
	return n
}

func (in *parser) readClientLimits() {
	if limits := in.values.ClientLimits.Claim(); limits != nil {
		limits.RateStatus, limits.InFlightStatus = in.reader.LimitRateStatus, in.reader.LimitInFlightStatus
		in.filters.ClientLimits = limits
		in.filters.Bytes += stepBytes
	}
}
