package nginxconf

import "slices"

// autoHTTP declares the argument of proxy_pass for profiles that use the scheme of the client's connection. The router chooses a
// TLS pool. For http the pool's name is replaced, because a pool must not mix connections with and without TLS; a request target
// after the name is kept.
func (c conf) autoHTTP(w *writer) {
	if !slices.ContainsFunc(c.profiles, func(p profile) bool { return p.AutoHTTP }) {
		return
	}
	c.keptPool(w, literal("headgate_auto"), c.unavailable)
	plainPool := literal("headgate_auto")
	if c.limited {
		plainPool = "$headgate_auto_pool"
		w.lines(`map $hg_pool $headgate_auto_pool { default headgate_auto; "~^limited_" limited_http; }`)
	}
	w.lines(
		`map $hg_pool $headgate_auto_target { default ""; "~^[^/]*(?<headgate_behind_pool>/.*)" $headgate_behind_pool; }`,
		`map $https $headgate_auto { default http://`+plainPool+`$headgate_auto_target; on https://$hg_pool; }`,
	)
}
