package nginxconf

// sharesTickets reports whether this host uses the same TLS session ticket keys as the other gateway hosts in its group,
// so that clients can resume a session on any of them. Lua installs the keys (tickets.lua).
func (c conf) sharesTickets() bool { return c.inGroup && c.issuesTickets() }

// issuesTickets reports whether nginx's default server issues session tickets. It must not if any virtual host verifies client
// certificates, because older nginx versions resume those hosts' sessions in the default server. hostTLS.sessions, a suffix for the
// name of the session cache, is empty if there is no such host.
func (c conf) issuesTickets() bool {
	return c.http.TLS.SessionTickets && c.hostTLS.sessionCacheSuffix == ""
}

// writeTicketSettings adds the ticket lifetime to the Lua configuration table in nginx.conf.
func (c conf) writeTicketSettings(w *writer) {
	if c.sharesTickets() {
		c.assignValue(w, "ticket_seconds", number(c.http.TLS.SessionTimeout.Seconds()))
	}
}
