package nginxconf

import (
	"slices"
	"strings"

	"headgate/gateway/model"
)

// Pools is the number of keepalive pools (upstream blocks) over which backend connections are spread. Several pools are needed because
// nginx searches a pool linearly. With 1,000 endpoints in one pool, a request costs up to three times as much as usual. With 64 pools, the
// cost of the search is too small to measure.
const Pools = 64

// poolNameLengths is the number of different name lengths among the pools for plain HTTP. Their names are padded; see poolName.
const poolNameLengths = 8

// The Lua router picks a pool by hashing the Service, so its connections stay in one pool.
func (c conf) writePools(w *writer) {
	for i := range Pools {
		c.writeKeepalivePool(w, poolName(i), c.unavailableSocket)
	}
	otherProtocols := []struct {
		protocol model.Protocol
		suffix   literal
		fallback path
	}{
		{protocol: model.ProtocolHTTPS, suffix: "_https", fallback: c.unavailableTLSSocket},
		{protocol: model.ProtocolGRPC, suffix: "_grpc", fallback: c.unavailableHTTP2Socket},
		{protocol: model.ProtocolGRPCS, suffix: "_grpcs", fallback: c.unavailableTLSSocket},
	}
	for _, other := range otherProtocols {
		needsPools := func(p profile) bool {
			// Profiles with their own TLS settings (identity), or with TLS settings from Lua, use the separate pools below instead.
			return p.Protocol == other.protocol && p.resolvedIdentity == nil && !p.hasDynamicTLS()
		}
		if slices.ContainsFunc(c.profiles, needsPools) {
			c.writeNumberedPools(w, other.suffix, other.fallback)
		}
	}
	c.writeDedicatedPools(w)
	c.writeDynamicTLSPools(w)
	c.writeAutoHTTP(w)
	// nginx searches the pools in this order, so those that few requests need come last.
	c.writeUnkeptPools(w)
	c.writeLoginPools(w)
}

// These pools serve requests whose connection must not be reused, because of a concurrency limit or a Windows login.
func (c conf) writeUnkeptPools(w *writer) {
	writePoolWithoutKeepalive(w, "unkept_http", c.unavailableSocket)
	writePoolWithoutKeepalive(w, "unkept_https", c.unavailableTLSSocket)
	writePoolWithoutKeepalive(w, "unkept_grpc", c.unavailableHTTP2Socket)
	writePoolWithoutKeepalive(w, "unkept_grpcs", c.unavailableTLSSocket)
}

// poolName returns the name of the i-th pool for plain HTTP, such as "03_http___". The Lua balancer computes the same names.
//
// The padding with underscores is an optimization. For each request, nginx compares the name with the names of all upstream blocks, and
// compares their lengths first. Names of different lengths end most comparisons early, which saves 1 % of a request's time. The names are
// also kept short, because nginx scans them several times.
func poolName(i int) value {
	tens, ones := number(i/10), number(i%10)
	padding := literal(strings.Repeat("_", i%poolNameLengths))
	return join{tens, ones, literal("_http"), padding}
}

func (c conf) writeNumberedPools(w *writer, suffix literal, fallback path) {
	for i := range Pools {
		tens, ones := number(i/10), number(i%10)
		c.writeKeepalivePool(w, join{tens, ones, suffix}, fallback)
	}
}

func (c conf) writeDedicatedPools(w *writer) {
	type poolKey struct {
		protocol model.Protocol
		id       model.IdentityID
	}
	seen := map[poolKey]bool{}
	fastCGIKey := poolKey{protocol: model.ProtocolFastCGI}
	for _, p := range c.profiles {
		key := poolKey{protocol: p.Protocol, id: p.Identity}
		switch {
		case p.resolvedIdentity != nil && !seen[key]:
			seen[key] = true
			c.writeKeepalivePool(w, p.resolvedIdentity.pool(p.Protocol), c.unavailableTLSSocket)
		case p.Protocol == model.ProtocolFastCGI && !seen[fastCGIKey]:
			seen[fastCGIKey] = true
			w.blockWithArgs("upstream", []value{fastCGIPool}, func() { writeLuaBalancer(w, c.unavailableSocket) })
		}
	}
}

// If Lua has no endpoint, nginx uses the fallback socket, which responds with 503.
func writeLuaBalancer(w *writer, fallback path) {
	w.directive("server", path{"unix:" + fallback.text}, literal("max_fails=0"))
	w.lines(`balancer_by_lua_block { headgate.balance() }`)
}

func writePoolWithoutKeepalive(w *writer, upstreamName literal, fallback path) {
	w.blockWithArgs("upstream", []value{upstreamName}, func() {
		writeLuaBalancer(w, fallback)
		w.lines(noKeepalive)
	})
}

func (c conf) writeKeepalivePool(w *writer, upstreamName value, fallback path) {
	w.blockWithArgs("upstream", []value{upstreamName}, func() {
		writeLuaBalancer(w, fallback)
		c.writeKeepalive(w, c.http.Pool.IdleTimeout)
	})
}
