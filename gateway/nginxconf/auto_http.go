package nginxconf

import "slices"

// autoHTTP declares what proxy_pass gets in profiles that follow the scheme of the connection. The router chooses a pool for TLS.
// Over http its name is replaced, because a pool must not mix connections with and without TLS; a target behind the name stays.
func (c conf) autoHTTP(w *writer) {
	if !slices.ContainsFunc(c.profiles, func(p profile) bool { return p.AutoHTTP }) {
		return
	}
	c.keptPool(w, literal("headgate_auto"), c.unavailable)
	w.lines(
		`map $hg_pool $headgate_auto_target { default ""; "~^[^/]*(?<headgate_behind_pool>/.*)" $headgate_behind_pool; }`,
		`map $https $headgate_auto { default http://headgate_auto$headgate_auto_target; on https://$hg_pool; }`,
	)
}
