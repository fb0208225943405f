package nginxconf

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// The response cache is divided into zones of equal size. nginx limits the size of each zone, and Lua assigns zones to namespaces.
// filter/cache/zones.lua must use the same number and names. See docs/design/cache.md.
const (
	cacheZones        = 64
	defaultCacheSpace = 4 << 30
	// Zone names are padded to this many different lengths. That speeds up nginx's lookup, which compares only names of equal length.
	zoneNameLengths = 32
	// diskPerKeyByte is the ratio of a zone's disk space to its shared memory for cache keys. We reserve one key of 128 bytes per 8 KiB of
	// disk space.
	diskPerKeyByte         = (8 << 10) / 128
	minKeysKiB, maxKeysKiB = 256, 16 << 10
)

// CacheFolders returns the folders of the response cache, one for each zone. They are directly in Layout.TempDir, and not in a subfolder.
// nginx's user would own such a subfolder, so the daemon's nginx -t, which creates the missing folders, could not enter it.
func CacheFolders() []string {
	names := make([]string, cacheZones)
	for i := range names {
		names[i] = fmt.Sprintf("cache%02d", i)
	}
	return names
}

// A private nginx, which only simulates requests for `headgate explain`, has no cache.
func (c conf) usesCache() bool {
	return !c.private && slices.ContainsFunc(c.profiles, func(p profile) bool { return p.Cache })
}

func (c conf) cacheSpace() number {
	return number(cmp.Or(c.settings.CacheSpaceBytes, defaultCacheSpace))
}

func (c conf) writeCacheSettings(w *writer) {
	// Write a configured size even if no route uses the cache. A new size then changes the global part of nginx.conf, and causes a reload.
	if c.usesCache() || c.settings.CacheSpaceBytes > 0 {
		c.assignValue(w, "cache_space", c.cacheSpace())
	}
	if c.usesCache() {
		c.assignValue(w, "cache_folder", path{c.tempDir.text + "/" + CacheFolders()[0]})
	}
}

// writeCacheZones declares the zones, but only if a route uses the cache. Otherwise nginx would start needless cache processes.
func (c conf) writeCacheZones(w *writer) {
	if !c.usesCache() {
		return
	}
	zoneBytes := c.cacheSpace() / cacheZones
	keysBytes := zoneBytes / diskPerKeyByte
	keysKiB := min(max(keysBytes/1024, minKeysKiB), maxKeysKiB)
	for i, folder := range CacheFolders() {
		zone := folder + strings.Repeat("_", i%zoneNameLengths)
		w.directive("proxy_cache_path", path{c.tempDir.text + "/" + folder},
			join{literal("keys_zone="), name(zone), literal(":"), keysKiB, literal("k")},
			join{literal("max_size="), zoneBytes}, literal("min_free=256m inactive=7d use_temp_path=off"))
	}
	// Lua sets the zone ($hg_cache) and the key for each request. Caching is off until it does.
	w.lines(
		"lua_shared_dict headgate_cache 8m;",
		`map "" $hg_cache { default off; }`,
		`map "" $hg_cache_key { default ""; }`,
		"upstream headgate_nobody { server unix:/dev/null down; }",
		"",
	)
}

// writeCachePeekLocation writes the location in which filter/cache/peek.lua looks a key up. It has no backend, so it never stores
// anything. It must be in a server that no client's request can reach, because it serves any key.
func (c conf) writeCachePeekLocation(w *writer) {
	if !c.usesCache() {
		return
	}
	w.block("location = /cached", func() {
		w.lines(
			"rewrite_by_lua_block { headgate.select_cache_entry() }",
			"proxy_cache $hg_cache;",
			"proxy_cache_key $hg_cache_key;",
			"proxy_cache_background_update on;", // so that an entry that may be served while it is refreshed counts as STALE
			"proxy_hide_header Headgate-Cached;",
			"add_header Headgate-Cached $upstream_cache_status:$upstream_addr always;",
			"proxy_pass http://headgate_nobody;",
		)
	})
}

// nginx ignores the backend's cache headers, so it stores a response only if Lua gives it a lifetime.
func writeCacheDirectives(w *writer, p profile) {
	if !p.Cache {
		return
	}
	w.lines(
		"proxy_cache $hg_cache;",
		"proxy_cache_key $hg_cache_key;",
		"proxy_ignore_headers X-Accel-Redirect X-Accel-Expires Cache-Control Expires;",
		"proxy_cache_revalidate on;",
		"proxy_cache_background_update on;",
		"proxy_cache_lock on;",
		"proxy_cache_lock_timeout 2s;",
		"proxy_cache_max_range_offset 1;",
		"sendfile off;", // so that the headers and a small body are sent in one write
		"open_file_cache max=64 inactive=10s;",
		"uninitialized_variable_warn off;", // the key reads the variables of request headers, which only some profiles set
	)
}
