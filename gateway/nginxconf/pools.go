package nginxconf

import (
	"slices"
	"strings"

	"headgate/gateway/model"
)

// Pools is the number of keepalive pools (upstream blocks) over which backend connections are spread. nginx scans a pool linearly.
// With 1,000 endpoints in one pool, a request costs up to three times as much. With 64 pools, the cost is too small to measure.
const Pools = 64

// poolLengths is the number of different lengths to which poolName pads the names.
const poolLengths = 8

// writePools writes all upstream blocks. The Lua router picks a pool by hashing the Service, so its connections stay in one pool.
func (c conf) pools(w *writer) {
	for i := range Pools {
		c.keptPool(w, poolName(i), c.unavailable)
	}
	for _, p := range []struct {
		protocol model.Protocol
		suffix   literal
		instead  path
	}{
		{model.ProtocolHTTPS, "_https", c.unavailableTLS}, {model.ProtocolGRPC, "_grpc", c.unavailableHTTP2},
		{model.ProtocolGRPCS, "_grpcs", c.unavailableTLS},
	} {
		if slices.ContainsFunc(c.profiles, func(used profile) bool {
			return used.Protocol == p.protocol && used.identity == nil && !used.pushedTLS()
		}) {
			c.shardedPools(w, p.suffix, p.instead)
		}
	}
	c.ownPools(w)
	c.securedPools(w)
	c.limitedPools(w)
}

// poolName returns the name of the i-th pool, as the balancer in Lua computes it. For each request nginx compares the name with
// those of all upstreams, the lengths first. Different lengths end most comparisons early, which saves 1 % of a request. Names are
// short because nginx scans them several times.
func poolName(i int) value {
	return join{number(i / 10), number(i % 10), literal("_http"), literal(strings.Repeat("_", i%poolLengths))}
}

func (c conf) shardedPools(w *writer, suffix literal, instead path) {
	for i := range Pools {
		c.keptPool(w, join{number(i / 10), number(i % 10), suffix}, instead)
	}
}

// writeDedicatedPools writes one pool for each TLS identity, and one for FastCGI.
func (c conf) ownPools(w *writer) {
	type own struct {
		protocol model.Protocol
		id       model.IdentityID
	}
	seen := map[own]bool{}
	for _, p := range c.profiles {
		key := own{p.Protocol, p.Identity}
		switch {
		case p.identity != nil && !seen[key]:
			seen[key] = true
			c.keptPool(w, p.pool(), c.unavailableTLS)
		case p.Protocol == model.ProtocolFastCGI && !seen[own{p.Protocol, ""}]:
			seen[own{p.Protocol, ""}] = true
			w.block(func() { picked(w, c.unavailable) }, "upstream", fastCGIPool)
		}
	}
}

// writeLuaBalancer lets Lua pick the endpoint. If Lua has no endpoint, nginx uses the fallback socket, which responds with 503.
func picked(w *writer, instead path) {
	w.directive("server", path{"unix:" + instead.text}, literal("max_fails=0"))
	w.lines(`balancer_by_lua_block { headgate.balance() }`)
}

// unkeptPool writes a pool that closes each connection after its response.
func unkeptPool(w *writer, name literal, instead path) {
	w.block(func() {
		picked(w, instead)
		w.lines(keepNone)
	}, "upstream", name)
}

func (c conf) keptPool(w *writer, name value, instead path) {
	w.block(func() {
		picked(w, instead)
		c.keepConnections(w, c.http.Pool.Timeout)
	}, "upstream", name)
}
